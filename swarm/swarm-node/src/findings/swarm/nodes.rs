//! Nodes that are down or do not answer, and what that means for the quorum.

use std::collections::{BTreeMap, BTreeSet};

use swarm_state::{
    NodeId, State,
    object::Node,
    spec::{Availability, NodeState},
};

use crate::findings::{Cause, Finding, names};

/// Why a node is down.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Absence {
    Failed,
    /// Its daemon runs, but has no session.
    CutOff,
    /// The operator has let it leave, or has drained it.
    Intended,
}

pub(super) fn examine(state: &State, running: &BTreeSet<NodeId>) -> Vec<Finding> {
    let mut groups: BTreeMap<Absence, Vec<&str>> = BTreeMap::new();
    for node in state.nodes().values().filter(|node| is_down(node)) {
        let names = groups.entry(absence(node, running)).or_default();
        names.push(node.display_name());
    }

    let mut findings = Vec::new();
    for (absence, names) in groups {
        findings.push(down_nodes(absence, &names));
    }
    findings.extend(quorum_at_risk(state));
    findings
}

/// The finding of a diagnosis in which these nodes have not answered.
pub(crate) fn silent_nodes(state: &State, silent: &[NodeId]) -> Option<Finding> {
    let nodes = silent.iter().filter_map(|id| state.node(*id));
    let ready = nodes.filter(|node| !is_down(node));
    let names = names::list(ready.map(Node::display_name));
    if names.is_empty() {
        return None;
    }

    Some(Finding::new(
        Cause::SilentNode,
        format!("no answer from {names}: the daemon restarts, hangs or has just failed"),
        "Ask again in a moment. If this lasts, run \"swarm-bin doctor\" there, and read the daemon's log",
    ))
}

/// Points to the nodes other than `own` that have reported findings in their status.
pub(crate) fn nodes_with_findings(state: &State, own: NodeId) -> Option<Finding> {
    let others = state.nodes().values().filter(|node| node.id != own);
    let reporting =
        others.filter(|it| it.status.state == NodeState::Ready && !it.status.message.is_empty());
    let names = names::list(reporting.map(Node::display_name));
    if names.is_empty() {
        return None;
    }

    Some(Finding::new(
        Cause::OtherNodes,
        format!("other nodes report problems: {names}"),
        "Run \"swarm-bin doctor\" to see them",
    ))
}

fn is_down(node: &Node) -> bool {
    node.status.state == NodeState::Down
}

fn absence(node: &Node, running: &BTreeSet<NodeId>) -> Absence {
    if node.status.message == LEFT || node.spec.availability == Availability::Drain {
        Absence::Intended
    } else if running.contains(&node.id) {
        Absence::CutOff
    } else {
        Absence::Failed
    }
}

fn down_nodes(absence: Absence, nodes: &[&str]) -> Finding {
    let names = names::list(nodes);
    let (subject, argument) = match nodes {
        [node] => (format!("node {node} is down"), *node),
        _ => (format!("nodes {names} are down"), "NODE"),
    };
    let removal = format!("If it is gone for good, run \"docker node rm {argument}\"");

    let finding = match absence {
        Absence::Failed => Finding::new(
            Cause::NodeDown,
            format!(
                "{subject}: the daemon does not answer, and its tasks are replaced on other nodes"
            ),
            format!("Start the host and its daemon, and check its network. {removal}"),
        ),
        Absence::CutOff => Finding::new(
            Cause::NodeDown,
            format!(
                "{subject}: the daemon answers in the gossip, but has no session with the leader"
            ),
            "Allow the managers' port (by default 2377/tcp) from there to all managers; \"swarm-bin doctor\" on that node shows what it sees",
        ),
        Absence::Intended => {
            let problem = format!("{subject} after leaving the swarm or being drained");
            Finding::new(Cause::NodeDown, problem, removal).into_note()
        }
    };
    finding.about(names)
}

fn quorum_at_risk(state: &State) -> Option<Finding> {
    let total = state.managers().count();
    let down = state.managers().filter(|node| is_down(node));
    let down: Vec<&str> = down.map(Node::display_name).collect();

    let (running, quorum) = (total - down.len(), total / 2 + 1);
    if down.is_empty() || running > quorum {
        return None;
    }

    Some(Finding::new(
        Cause::QuorumAtRisk,
        format!(
            "only {running} of {total} managers run, without {}: if one more fails, the swarm loses its quorum and cannot be changed",
            names::list(down)
        ),
        "Start the missing managers, or replace each with \"docker node demote NODE\" and \"docker node promote OTHER\"",
    ))
}

/// The status message of a node that has left the swarm.
pub(crate) const LEFT: &str = "the node has left";
