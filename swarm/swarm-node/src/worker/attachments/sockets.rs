//! Drives [`SocketReadiness`]: reads a member's listening sockets and shares them with the other members
//! through a gossip table, so that no leader is needed.
//!
//! Records are keyed by member id and hold three bytes per port; an empty value means that the member is not
//! listening. Tasks, and members whose owners report their health, have no record.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use overlay_gossip::{NetworkId, NodeName, Phase};
use swarm_diagnosis::checks::listening::PortWatcher;
use swarm_state::{
    AssignedService, Assignment, TaskId,
    object::TaskPort,
    spec::Protocol,
    worker::{OtherMembers, SocketReadiness},
};

use super::{entry::Attached, owner::Attachments};
use crate::{
    clock, gossip,
    worker::{cluster::ClusterWatch, network::NodeNetwork},
};

/// Watches the listening sockets of one service member.
pub(super) struct SocketFollower {
    id: TaskId,
    cluster: ClusterWatch,
    network: Arc<NodeNetwork>,
    watcher: PortWatcher,
    readiness: SocketReadiness,
    next_poll: Instant,
    /// The network and value of the last published record.
    published: Option<(NetworkId, Bytes)>,
}

impl SocketFollower {
    /// Returns `None` unless the attachment joins a service and derives its readiness from its sockets.
    pub(super) fn new(
        attachments: &Attachments,
        attached: &Attached,
        is_adopted: bool,
    ) -> Option<Self> {
        let settings = &attached.settings;
        if !settings.options.follows_sockets || settings.options.service.is_none() {
            return None;
        }

        let now = clock::instant();
        Some(Self {
            id: attached.id(),
            cluster: attachments.cluster.clone(),
            network: Arc::clone(&attachments.network),
            watcher: PortWatcher::new(Arc::clone(settings.device().netns()?)),
            readiness: SocketReadiness::new(now, is_adopted),
            next_poll: now,
            published: None,
        })
    }

    /// The time at which [`poll`](Self::poll) should be called.
    pub(super) const fn next_poll(&self) -> Instant {
        self.next_poll
    }

    /// Returns whether the member must be kept out of rotation.
    pub(super) async fn poll(&mut self) -> bool {
        let open = self.watcher.read(true).await;
        let now = clock::instant();
        self.next_poll = now + POLL_INTERVAL;

        // Until the managers confirm the membership, hold back a member with no open ports. Confirmation
        // could arrive between two polls and would otherwise send it traffic.
        let Some(assignment) = self.cluster.assignment() else {
            return open.is_empty();
        };
        let Some((service, network)) = self.membership(&assignment) else {
            return open.is_empty();
        };

        let serves = self.readiness.update(now, open, &service.ports, || {
            other_members(&self.cluster, &self.network, &assignment, service, self.id)
        });

        self.publish(network);
        !serves
    }

    /// Withdraws the member's gossip record.
    pub(super) fn withdraw(&mut self) {
        if let (Some(agent), Some((network, _))) = (self.cluster.gossip(), self.published.take()) {
            gossip::publish(
                &agent,
                network,
                TABLE,
                self.id.as_str(),
                Phase::Gone,
                Bytes::new(),
            );
        }
    }

    /// Forces the next poll to republish. Call this when the gossip agent has been replaced.
    pub(super) fn forget_record(&mut self) {
        self.published = None;
    }

    fn membership<'a>(
        &self,
        assignment: &'a Assignment,
    ) -> Option<(&'a AssignedService, NetworkId)> {
        let attachment = assignment.attachment(self.id)?;
        let service = assignment.service(attachment.service_id?)?;
        let network = NetworkId::new(attachment.interface.network_id.as_str()).ok()?;
        Some((service, network))
    }

    fn publish(&mut self, network: NetworkId) {
        let value = self.readiness.ports().map(encode).unwrap_or_default();
        let record = Some((network.clone(), value.clone()));

        if let Some(agent) = self.cluster.gossip()
            && self.published != record
        {
            gossip::publish(
                &agent,
                network,
                TABLE,
                self.id.as_str(),
                Phase::Ready,
                value,
            );
            self.published = record;
        }
    }
}

/// Summarizes the service's other tasks and members. A record is accepted only from the node that runs the member.
fn other_members(
    cluster: &ClusterWatch,
    tables: &NodeNetwork,
    assignment: &Assignment,
    service: &AssignedService,
    own: TaskId,
) -> OtherMembers {
    let mut others = OtherMembers {
        exist: !service.tasks.is_empty(),
        serve: service.tasks.iter().any(|task| tables.is_ready(task.id)),
        ports: Vec::new(),
    };

    let agent = cluster.gossip();
    for member in assignment
        .attachments
        .iter()
        .filter(|attachment| attachment.service_id == Some(service.id) && attachment.id != own)
    {
        others.exist |= member.is_active();
        if !tables.is_ready(member.id) {
            continue;
        }

        let ports = agent.as_ref().and_then(|agent| {
            let network = NetworkId::new(member.interface.network_id.as_str()).ok()?;
            let owner = NodeName::new(member.node_id.as_str()).ok()?;
            let records = agent.records(&network, TABLE);
            let record = records.get(&owner, member.id.as_str())?;
            (record.phase == Phase::Ready).then(|| decode(&record.value))
        });

        // A ready member without a record is taken at its owner's word. An empty record means that it is not
        // listening.
        if ports.as_ref().is_none_or(|ports| !ports.is_empty()) {
            others.serve = true;
            others.ports.extend(ports);
        }
    }
    others
}

fn encode(ports: &BTreeSet<TaskPort>) -> Bytes {
    let mut value = Vec::new();
    for port in ports.iter().take(MAX_PORTS) {
        let protocol = if port.protocol == Protocol::Udp {
            UDP
        } else {
            TCP
        };
        value.push(protocol);
        value.extend(port.number.to_be_bytes());
    }
    value.into()
}

/// Parses a peer's record, skipping any entry that is truncated or has an unknown protocol.
fn decode(value: &[u8]) -> BTreeSet<TaskPort> {
    let ports = value.chunks(3).take(MAX_PORTS).filter_map(|chunk| {
        let (protocol, high, low) = match *chunk {
            [TCP, high, low] => (Protocol::Tcp, high, low),
            [UDP, high, low] => (Protocol::Udp, high, low),
            _ => return None,
        };
        let number = u16::from_be_bytes([high, low]);
        Some(TaskPort { number, protocol })
    });
    ports.collect()
}

const TABLE: &str = "listeners";
/// IP protocol numbers.
const TCP: u8 = 6;
const UDP: u8 = 17;
const MAX_PORTS: usize = 64;
/// Polling is cheap, since it usually reads just two counters in the namespace.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::samples::binary_gossip;

    #[test]
    fn the_records_of_version_0_3_keep_their_meaning() {
        assert_records_keep_their_meaning("0.3");
    }

    #[test]
    fn the_records_of_version_0_4_keep_their_meaning() {
        assert_records_keep_their_meaning("0.4");
    }

    fn assert_records_keep_their_meaning(version: &str) {
        let ports = [
            (80, Protocol::Tcp),
            (8080, Protocol::Tcp),
            (53, Protocol::Udp),
        ];
        let ports = ports.map(|(number, protocol)| TaskPort { number, protocol });
        let meanings = [BTreeSet::new(), ports.into()];

        let samples = binary_gossip(version, TABLE);
        assert_eq!(
            Vec::from_iter(samples.iter().map(|sample| decode(sample))),
            meanings
        );
        for ports in meanings {
            assert_eq!(decode(&encode(&ports)), ports);
        }
    }
}
