//! Rotates the keys for encrypted networks and for gossip.

use super::builder::PlanBuilder;
use crate::object::KeyRotation;
use crate::{NetworkId, PlanStep, State, Timestamp};

pub(super) fn plan(plan: &mut PlanBuilder<'_>) {
    let now = plan.now;
    for (network, rotation) in networks(plan.state).filter(|(_, rotation)| rotation.due <= now) {
        plan.push(PlanStep::StepNetworkKeys {
            network,
            since: rotation.since,
        });
    }

    if let Some(rotation) = gossip(plan.state)
        && rotation.due <= now
    {
        plan.push(PlanStep::StepGossipKeys {
            since: rotation.since,
        });
    }
}

pub(super) fn deadlines(state: &State, deadlines: &mut Vec<Timestamp>) {
    deadlines.extend(networks(state).map(|(_, rotation)| rotation.due));
    deadlines.extend(gossip(state).map(|rotation| rotation.due));
}

fn networks(state: &State) -> impl Iterator<Item = (NetworkId, KeyRotation)> {
    state
        .networks()
        .values()
        .filter_map(|network| Some((network.id, network.keys.as_ref()?.rotation)))
}

/// The state of gossip key rotation, or `None` if gossip is not encrypted.
fn gossip(state: &State) -> Option<KeyRotation> {
    if state.cluster()?.gossip_keys.is_empty() {
        return None;
    }
    Some(state.gossip_rotation())
}
