//! Nodes that are down or do not answer, and what that means for the quorum.

use std::collections::{BTreeMap, BTreeSet};

use overlay_dataplane::health::list_names;
use swarm_state::{
    NodeId, State,
    object::Node,
    spec::{Availability, NodeRole, NodeState},
};

use crate::{
    findings::{Cause, Finding, Severity, leader_contact::held_node},
    wording::wording,
};

/// Why a node is down.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Absence {
    Failed,
    /// The daemon is running but has no session with the leader.
    CutOff,
    /// The node has left the swarm or was drained.
    Intended,
}

pub(super) fn examine(state: &State, running: &BTreeSet<NodeId>) -> Vec<Finding> {
    let mut groups: BTreeMap<Absence, Vec<&Node>> = BTreeMap::new();
    for node in state
        .nodes()
        .values()
        .filter(|node| absence_severity(node).is_some())
    {
        groups.entry(absence(node, running)).or_default().push(node);
    }

    let mut findings = Vec::new();
    for (absence, mut nodes) in groups {
        nodes.sort_by_key(|node| node.display_name());
        findings.push(down_nodes(state, absence, &nodes));
    }
    for node in state.nodes().values() {
        if let Some(hold) = &node.status.hold {
            let subject = format!("node {}", argument(state, node));
            findings.push(held_node(&subject, hold).about(subject));
        }
    }
    findings.extend(quorum_at_risk(state));
    findings
}

/// Returns the severity of the [`Cause::NodeDown`] finding that covers this node, if there is one.
pub fn absence_severity(node: &Node) -> Option<Severity> {
    if !is_down(node) || node.status.hold.is_some() {
        return None;
    }

    if node.status.has_left || node.spec.availability == Availability::Drain {
        Some(Severity::Note)
    } else {
        Some(Severity::Problem)
    }
}

/// Reports the nodes that did not respond to a diagnosis even though they are not marked as down.
pub fn silent_nodes(state: &State, silent: &[NodeId]) -> Option<Finding> {
    let ready = silent
        .iter()
        .filter_map(|id| state.node(*id))
        .filter(|node| !is_down(node) && node.status.hold.is_none());
    let names = list_names(ready.map(Node::display_name));
    if names.is_empty() {
        return None;
    }

    Some(Finding::new(
        Cause::SilentNode,
        format!("no answer from {names}: the daemon may be restarting, stuck or cut off"),
        wording().examine_silent_node(),
    ))
}

/// Points to the nodes other than `own` that have reported findings in their status.
pub fn nodes_with_findings(state: &State, own: NodeId) -> Option<Finding> {
    let reporting = state
        .nodes()
        .values()
        .filter(|node| node.id != own)
        .filter(|node| node.status.state == NodeState::Ready && !node.status.message.is_empty());
    let names = list_names(reporting.map(Node::display_name));
    if names.is_empty() {
        return None;
    }

    Some(Finding::new(
        Cause::OtherNodes,
        format!("other nodes report problems: {names}"),
        wording().see_other_findings(),
    ))
}

fn is_down(node: &Node) -> bool {
    node.status.state == NodeState::Down
}

fn absence(node: &Node, running: &BTreeSet<NodeId>) -> Absence {
    if absence_severity(node) == Some(Severity::Note) {
        Absence::Intended
    } else if running.contains(&node.id) {
        Absence::CutOff
    } else {
        Absence::Failed
    }
}

fn down_nodes(state: &State, absence: Absence, nodes: &[&Node]) -> Finding {
    let names = list_names(nodes.iter().map(|node| node.display_name()));
    let step = removal_step(state, nodes);
    let (subject, removal) = if nodes.len() == 1 {
        (
            format!("node {names} is down"),
            format!("If it is gone for good, {step}"),
        )
    } else {
        (
            format!("nodes {names} are down"),
            format!("If they are gone for good, {step}"),
        )
    };

    let finding = match absence {
        Absence::Failed => Finding::new(
            Cause::NodeDown,
            format!(
                "{subject}: the daemon does not answer, and its tasks are replaced on other nodes"
            ),
            format!(
                "Check that the host and its daemon are running, and check its network. {removal}"
            ),
        ),
        Absence::CutOff => Finding::new(
            Cause::NodeDown,
            format!("{subject}: the daemon responds to gossip, but has no session with the leader"),
            wording().examine_cut_off_node(),
        ),
        Absence::Intended => {
            let problem = format!("{subject} after leaving the swarm or being drained");
            Finding::new(Cause::NodeDown, problem, removal).into_note()
        }
    };
    finding.about(names)
}

/// The step that removes the first few of these nodes, demoting any managers first.
fn removal_step(state: &State, nodes: &[&Node]) -> String {
    let nodes = nodes.get(..MAX_ARGUMENTS).unwrap_or(nodes);

    let mut managers = nodes.to_vec();
    managers.retain(|node| node.spec.role == NodeRole::Manager);
    wording().remove_nodes(&arguments(state, nodes), &arguments(state, &managers))
}

/// The arguments that identify these nodes in a command.
fn arguments<'a>(state: &State, nodes: &[&'a Node]) -> Vec<&'a str> {
    nodes.iter().map(|node| argument(state, node)).collect()
}

fn argument<'a>(state: &State, node: &'a Node) -> &'a str {
    usable_name(state, node).unwrap_or(node.id.as_str())
}

/// The node's name, if a command can select it by that. Nodes choose their own names, which may be ambiguous,
/// as after a rejoin, or look like an option.
pub(super) fn usable_name<'a>(state: &State, node: &'a Node) -> Option<&'a str> {
    let name = node.display_name();
    let namesakes = state
        .nodes()
        .values()
        .filter(|node| node.display_name() == name);
    (namesakes.count() == 1 && is_host_name(name)).then_some(name)
}

fn is_host_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

fn quorum_at_risk(state: &State) -> Option<Finding> {
    let total = state.managers().count();
    let down: Vec<&Node> = state.managers().filter(|node| is_down(node)).collect();

    let running = total - down.len();
    let quorum = total / 2 + 1;
    if down.is_empty() || running > quorum {
        return None;
    }

    Some(Finding::new(
        Cause::QuorumAtRisk,
        format!(
            "only {running} of {total} managers run, without {}: if one more fails, the swarm loses its quorum and cannot be changed",
            list_names(down.iter().map(|node| node.display_name()))
        ),
        wording().replace_managers(&arguments(state, &down)),
    ))
}

/// Matches the number of names that a finding lists.
const MAX_ARGUMENTS: usize = 4;
