//! Reports an upgrade that has not reached all nodes.

use std::{collections::BTreeMap, time::Duration};

use overlay_dataplane::health::list_names;
use swarm_state::{State, Timestamp, Version};

use crate::findings::{Cause, Finding};

/// Mixed versions are normal during an upgrade, so for this long the finding is only a note.
const UPGRADE_PERIOD: Duration = Duration::from_secs(24 * 3600);

pub(super) fn examine(state: &State, now: Timestamp) -> Option<Finding> {
    let mut versions: BTreeMap<Version, (Timestamp, Vec<&str>)> = BTreeMap::new();
    for node in state.nodes().values() {
        if let Some(installed) = node.running_version() {
            let (first_use, names) = versions
                .entry(installed.version)
                .or_insert((now, Vec::new()));
            *first_use = installed.since.min(*first_use);
            names.push(node.display_name());
        }
    }

    // The swarm became mixed when its second version appeared.
    let mut first_uses = Vec::from_iter(versions.values().map(|(first_use, _)| *first_use));
    first_uses.sort_unstable();
    let mixed_since = *first_uses.get(1)?;

    let newest = versions.keys().next_back()?;
    let remedy = format!("Upgrade the remaining nodes to {newest}, the managers first");
    let groups = versions
        .iter()
        .map(|(version, (_, names))| format!("{version} on {}", list_names(names)));
    let groups = Vec::from_iter(groups).join("; ");

    if now.since(mixed_since) < UPGRADE_PERIOD {
        let problem = format!("the nodes run different versions: {groups}");
        return Some(Finding::new(Cause::MixedVersions, problem, remedy).into_note());
    }
    let problem = format!("the nodes have run different versions for more than a day: {groups}");
    Some(Finding::new(Cause::MixedVersions, problem, remedy))
}
