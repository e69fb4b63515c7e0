//! The results of [`Node::diagnose`], and the requests and results of [`Node::trace`].
//!
//! Match on causes, kinds and outcomes. The texts are meant for humans, and may change in any release.

use serde::{Deserialize, Serialize};
pub use swarm_diagnosis::{
    Checkpoint, LinkState, Loss, Outcome, Step, StepKind, Trace, TraceRequest,
};
use swarm_diagnosis::{LinkReport, NodeAnswer, findings::Finding};

use super::{Error, Node};
use crate::Id;

/// What all nodes of a cluster observe.
#[derive(Clone, Debug, Eq, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Diagnosis {
    /// All nodes, ordered by their names.
    pub nodes: Vec<NodeDiagnosis>,
    /// The problems that the managers see, and that no node reports about itself.
    #[serde(rename = "swarm_findings")]
    pub cluster_findings: Vec<Finding>,
}

/// One node in a [`Diagnosis`].
#[derive(Clone, Debug, Eq, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct NodeDiagnosis {
    /// The node's id.
    pub id: Id,
    /// Its host name.
    pub name: String,
    /// `None` if it has not answered.
    pub report: Option<Observations>,
}

/// What one node observes.
#[derive(Clone, Debug, Eq, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Observations {
    /// Up to 50 of its [findings](Node::findings), in the words of the program that it runs in.
    pub findings: Vec<Finding>,
    /// Its tunnels to the other nodes.
    pub links: Vec<Link>,
    /// Whether its [fast path](Node::fast_path) is active or why not, in words. `None` if it is inactive
    /// and the setting is not [`On`](crate::FastPath::On).
    #[cfg(feature = "fast-path")]
    pub fast_path: Option<String>,
}

/// The tunnel to another node, as the probes of this node see it.
#[derive(Clone, Debug, Eq, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Link {
    /// The node at the other end.
    pub peer: Id,
    /// Whether packets pass.
    pub state: LinkState,
    /// The round-trip time of the last probe that was answered, in microseconds.
    pub round_trip_us: Option<u64>,
    /// The largest IP packet that arrives at the peer, with the headers of the tunnel.
    pub mtu: Option<u16>,
    /// Bytes that this node has sent through the tunnel, with its headers and without the probes.
    /// The counter outlives a restart of the node. `None` until the kernel has it.
    pub sent_bytes: Option<u64>,
    /// Whether the latest test packets that look like real traffic all arrived. `None` if the tunnel
    /// has not been tested that way yet.
    pub passes_traffic: Option<bool>,
}

/// Diagnosis.
impl Node {
    /// Returns the problems of the cluster as a whole, such as a node that is down, a full network, or a policy
    /// that names no service. It reads this manager's copy of the state, and contacts no other node.
    ///
    /// The list is empty unless this node is a manager and has a leader. On a worker, use [`diagnose`](Self::diagnose).
    #[must_use]
    pub fn cluster_findings(&self) -> Vec<Finding> {
        self.raw.swarm_findings()
    }

    /// Asks every node for its findings and the state of its tunnels, and adds the cluster's findings. It takes
    /// at most 8 s. A node that does not answer is part of the result, not an error.
    ///
    /// Each node then tests its disk, and checks its tunnels more often for 20 s. For monitoring, prefer
    /// [`findings`](Self::findings) and [`cluster_findings`](Self::cluster_findings), which cost nothing.
    ///
    /// - **Repeating** and **cancelling:** safe.
    /// - **Needs:** a leader.
    ///
    /// # Errors
    /// Fails only if the precondition above is not met. [`findings`](Self::findings) then says why there is no leader.
    pub async fn diagnose(&self) -> Result<Diagnosis, Error> {
        let report = self
            .raw
            .call("diagnose", self.raw.diagnose())
            .await
            .map_err(Error::from_request)?;
        Ok(Diagnosis::of(report))
    }

    /// Like [`diagnose`](Self::diagnose), but leaves the pace of the checks alone, for a page that keeps asking.
    ///
    /// # Errors
    /// This node is not a manager, or there is no leader.
    #[cfg(feature = "unstable")]
    pub async fn latest_diagnosis(&self) -> Result<Diagnosis, Error> {
        let report = self.raw.latest_reports().await;
        report.map(Diagnosis::of).map_err(Error::from_request)
    }

    /// Follows a connection with real probes, through DNS, policies, load balancing and tunnels, up to the reply
    /// or the step that fails. It takes up to six rounds of at most 4 s each.
    ///
    /// - **Repeating** and **cancelling:** safe. The servers see connections without data, or datagrams of white space.
    /// - **Needs:** a manager and a leader.
    ///
    /// # Errors
    /// `InvalidArgument` for a malformed destination; `NotFound` if the source does not exist. A connection that
    /// fails is reported in the trace, not as an error.
    pub async fn trace(&self, request: TraceRequest) -> Result<Trace, Error> {
        self.raw
            .call("trace", self.raw.trace(request))
            .await
            .map_err(Error::from_request)
    }
}

impl Diagnosis {
    fn of(report: swarm_diagnosis::ClusterReport) -> Self {
        Self {
            nodes: report.nodes.into_iter().map(NodeDiagnosis::of).collect(),
            cluster_findings: report.swarm_findings,
        }
    }

    /// Returns all findings, each with the node that reports it, or `None` for those of the cluster. A healthy
    /// cluster has at most [notes](crate::Severity::Note).
    pub fn findings(&self) -> impl Iterator<Item = (Option<&NodeDiagnosis>, &Finding)> {
        let of_cluster = self.cluster_findings.iter().map(|finding| (None, finding));
        let of_nodes = self.nodes.iter().flat_map(|node| {
            node.report
                .iter()
                .flat_map(|report| &report.findings)
                .map(move |finding| (Some(node), finding))
        });
        of_cluster.chain(of_nodes)
    }
}

impl NodeDiagnosis {
    fn of(answer: NodeAnswer) -> Self {
        Self {
            id: Id(answer.id.into()),
            name: answer.name,
            report: answer.report.map(|report| Observations {
                findings: report.findings,
                links: report.links.iter().map(Link::of).collect(),
                #[cfg(feature = "fast-path")]
                fast_path: report.fast_path,
            }),
        }
    }
}

impl Link {
    /// Whether its latest probes or test packets were lost. That becomes a finding only if it lasts.
    #[cfg(feature = "unstable")]
    #[must_use]
    pub fn has_lost_probes(&self) -> bool {
        matches!(self.state, LinkState::Silent | LinkState::ReceiveOnly)
            || self.passes_traffic == Some(false)
    }

    fn of(link: &LinkReport) -> Self {
        Self {
            peer: Id(link.peer.into()),
            state: link.state,
            round_trip_us: link.round_trip_us,
            mtu: link.mtu,
            sent_bytes: link.sent_bytes,
            passes_traffic: link.passes_traffic,
        }
    }
}
