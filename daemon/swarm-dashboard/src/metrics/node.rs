//! Metrics that are always available, even when the node is not in a swarm.

use std::collections::BTreeMap;
use std::fmt;

use swarm_node::{Finding, Node, Severity, unstable::LocalState};

use super::writer::{Writer, by};

pub(super) fn write(out: &mut Writer<'_>, node: &Node, findings: &[Finding]) -> fmt::Result {
    let status = node.raw().local_status();
    let role = match status.node_id {
        Some(_) if status.is_manager => "manager",
        Some(_) => "worker",
        None => "none",
    };
    let id = status.node_id.as_ref().map_or("", |id| id.as_str());
    let labels = [
        ("node", node.hostname()),
        ("node_id", id),
        ("role", role),
        ("version", node.raw().config().version.as_str()),
    ];
    out.gauges(
        "swarm_node_info",
        "Name, role and version of this node; always 1.",
        [(labels, 1)],
    )?;

    let states = STATES.map(|(name, state)| (name, u32::from(state == status.state)));
    out.gauges(
        "swarm_node_state",
        "1 for the present state of this node, as in docker info.",
        by("state", states),
    )?;

    out.gauges(
        "swarm_findings",
        "Present problems of this node; swarm-bin doctor shows their remedies.",
        by("cause", count_by_cause(findings)),
    )
}

/// Counts problems by cause, using the same names as the JSON output.
fn count_by_cause(findings: &[Finding]) -> BTreeMap<String, u32> {
    let mut counts = BTreeMap::new();
    for finding in findings
        .iter()
        .filter(|finding| finding.severity == Severity::Problem)
    {
        if let Ok(serde_json::Value::String(cause)) = serde_json::to_value(finding.cause) {
            *counts.entry(cause).or_default() += 1;
        }
    }
    counts
}

const STATES: [(&str, LocalState); 5] = [
    ("inactive", LocalState::Inactive),
    ("pending", LocalState::Pending),
    ("active", LocalState::Active),
    ("locked", LocalState::Locked),
    ("error", LocalState::Error),
];
