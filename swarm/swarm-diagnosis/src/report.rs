//! What the nodes of a swarm observe: their findings and the links between them.
//!
//! ```text
//!   Node::diagnose ──▶ leader ── question, in each session ──▶ nodes
//!                        │ ◀──────────── NodeReport ────────────┘
//!    ClusterReport ◀─────┘
//! ```
//!
//! Nothing is stored: each diagnosis asks the nodes again.

use serde::{Deserialize, Serialize};
use swarm_state::NodeId;

use crate::{
    LinkReport,
    findings::{self, Finding},
    untrusted_text::printable,
};

/// The state of a whole swarm, from which `Node::diagnose` makes its result.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct ClusterReport {
    /// All nodes, ordered by their names.
    pub nodes: Vec<NodeAnswer>,
    /// The problems that the managers see, and that no node reports about itself.
    pub swarm_findings: Vec<Finding>,
}

/// One node in a [`ClusterReport`].
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct NodeAnswer {
    /// The node's id.
    pub id: NodeId,
    /// Its host name.
    pub name: String,
    /// `None` if it has not answered.
    pub report: Option<NodeReport>,
}

/// What one node observes, from `RawNode::report`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct NodeReport {
    /// Its current problems.
    pub findings: Vec<Finding>,
    /// Its tunnels to the other nodes.
    pub links: Vec<LinkReport>,
    /// Whether its fast path is active or why not, in words. `None` if it is inactive and the setting is not `on`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fast_path: Option<String>,
}

impl NodeReport {
    /// Limits the size of an untrusted report, given the number of nodes in the swarm.
    pub fn sanitize(&mut self, nodes: usize) {
        self.links.truncate(nodes);
        self.fast_path = self
            .fast_path
            .as_deref()
            .map(|text| printable(text, MAX_STATUS_LEN));
        self.findings.truncate(MAX_FINDINGS);
        for finding in &mut self.findings {
            findings::sanitize(finding);
        }
    }
}

/// A node's report about itself, as its own clients get it.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct LocalReport {
    /// Whether the node is in a swarm, such as `active`. Other requests for that wait for a leader.
    pub state: String,
    /// What the node observes.
    #[serde(flatten)]
    pub report: NodeReport,
}

/// The maximum number of findings accepted from one node.
const MAX_FINDINGS: usize = 50;
const MAX_STATUS_LEN: usize = 500;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::findings::Cause;

    #[test]
    fn the_report_of_another_node_is_bounded_and_printable() {
        let finding = Finding::new(Cause::FullDisk, "a\x1b[2J\nb", "x".repeat(100_000));
        let mut report = NodeReport {
            findings: vec![finding; 1000],
            ..NodeReport::default()
        };

        report.sanitize(3);
        assert_eq!(report.findings.len(), MAX_FINDINGS);
        assert_eq!(report.findings[0].problem, "a[2J b");
        assert_eq!(report.findings[0].remedy.len(), 1000);
    }
}
