//! The latest results of a node's checks.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use overlay_dataplane::health::Pace;
use swarm_io::Publisher;
use swarm_state::TaskId;
use tokio::time::{sleep, timeout};

use super::{
    LinkReport, LocalNode, NodeReport,
    checks::{port_probes::BlockedPorts, socket_checks},
    findings::{
        Finding, addresses,
        data_plane::{self, SwarmView},
        duplicates::Duplicates,
        listening::Unreachable,
    },
};

/// Collects what the [checks](super::checks) have found. Each check writes to its own channel.
#[derive(Debug)]
pub struct Diagnostics {
    /// The node that is checked.
    pub node: LocalNode,
    /// The result of the last check of the node's certificate.
    pub certificate: Publisher<Option<Finding>>,
    /// The result of the last comparison with the leader's clock.
    pub clock: Publisher<Option<Finding>>,
    /// The result of the last round of probes to other nodes.
    pub links: Publisher<BlockedPorts>,
    /// The local tasks whose programs do not listen where clients arrive.
    pub unreachable_tasks: Publisher<BTreeMap<TaskId, Unreachable>>,
    /// Copies of this node.
    pub duplicates: Arc<Duplicates>,
    /// The findings of the whole node, including those of its disk and its manager. They are at most
    /// a round old.
    pub findings: Publisher<Vec<Finding>>,
    was_asked: AtomicBool,
}

impl Diagnostics {
    /// Starts without any results.
    pub fn new(node: LocalNode) -> Self {
        Self {
            node,
            certificate: Publisher::default(),
            clock: Publisher::default(),
            links: Publisher::default(),
            unreachable_tasks: Publisher::default(),
            duplicates: Arc::default(),
            findings: Publisher::default(),
            was_asked: AtomicBool::new(false),
        }
    }

    /// Speeds the checks up because an operator asks. If they were slow, this waits for their first results.
    pub async fn refresh(&self) {
        self.was_asked.store(true, Ordering::Relaxed);

        // Unused tunnels have no periodic check, so each gets its turn now.
        let plane = &self.node.data_plane;
        let tunnels = u16::try_from(plane.tunnels().len()).unwrap_or(u16::MAX);
        if plane.pace().hurry_for(tunnels) {
            sleep(Pace::ROUND / 4).await;

            // An old answer is better than none.
            let _ = timeout(Pace::ROUND, self.findings.subscribe().changed()).await;
        }
    }

    /// Whether an operator has asked since the last call.
    pub fn take_was_asked(&self) -> bool {
        self.was_asked.swap(false, Ordering::Relaxed)
    }

    /// What this node answers when a manager asks for its findings and links.
    pub fn report(&self) -> NodeReport {
        let findings = self.findings.get();
        NodeReport {
            findings,
            links: self.links(),
            fast_path: Some(self.node.data_plane.fast_path())
                // Only an operator who has asked for the fast path wants to hear why it is inactive.
                .filter(|status| {
                    status.is_active() || status.setting == overlay_dataplane::FastPath::On
                })
                .map(|status| status.to_string()),
        }
    }

    /// The findings about this node's certificate and clock, and the sockets of its tasks.
    pub fn host_findings(&self) -> Vec<Finding> {
        let mut findings = Vec::from_iter(self.certificate.get());
        findings.extend(self.clock.get());

        if let Some(assignment) = self.node.assignment() {
            let unreachable = self.unreachable_tasks.get();
            findings.extend(socket_checks::findings(&assignment, &unreachable));
        }
        findings
    }

    /// The findings about this node's addresses, its data plane and host, and its links to other nodes.
    pub fn network_findings(&self) -> Vec<Finding> {
        let assignment = self.node.assignment();
        let may_have_peers = assignment
            .as_ref()
            .is_none_or(|assignment| assignment.nodes.len() > 1);
        let mut findings = addresses::examine(&self.node.addresses, may_have_peers);

        let blocked = self.links.get();
        let view = SwarmView {
            assignment: assignment.as_deref(),
            gossip_port: self.node.gossip_port,
            blocked_tunnels: &blocked.tunnels,
        };
        findings.extend(data_plane::examine(&self.node.data_plane, &view));
        findings.extend_from_slice(&blocked.findings);
        findings
    }

    fn links(&self) -> Vec<LinkReport> {
        let data_plane = &self.node.data_plane;

        // A link without a count is shown as unknown.
        let sent_bytes = data_plane.sent_bytes().unwrap_or_default();

        let mut links = Vec::new();
        for (host, tunnel) in data_plane.tunnels() {
            if let Ok(peer) = host.as_str().parse() {
                links.push(LinkReport::new(
                    peer,
                    &tunnel,
                    sent_bytes.get(&host).copied(),
                ));
            }
        }
        links
    }
}
