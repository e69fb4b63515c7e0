//! Reports when the certificate authority should be rotated, and what is holding up a rotation.

use overlay_dataplane::health::list_names;
use swarm_state::{State, spec::NodeState};

use crate::{
    findings::{Cause, Finding},
    wording::wording,
};

pub(super) fn examine(
    state: &State,
    public_key: fn(&str) -> String,
) -> impl Iterator<Item = Finding> {
    [former_managers(state), delayed_rotation(state, public_key)]
        .into_iter()
        .flatten()
}

/// Demoted managers may still have the key. This is true after every demotion, so it is only a note.
fn former_managers(state: &State) -> Option<Finding> {
    let former_managers = &state.cluster()?.root_ca.issuer().former_managers;
    if former_managers.is_empty() {
        return None;
    }

    let nodes = former_managers.iter().map(|id| match state.node(*id) {
        Some(node) => node.display_name(),
        None => id.as_str(),
    });
    let finding = Finding::new(
        Cause::SharedAuthorityKey,
        format!(
            "former managers may still have the key of the swarm's certificate authority: {}",
            list_names(nodes)
        ),
        wording().replace_authority(),
    );
    Some(finding.into_note())
}

/// A rotation cannot finish until every node has a new certificate, including those that are down.
fn delayed_rotation(state: &State, public_key: fn(&str) -> String) -> Option<Finding> {
    let cluster = state.cluster()?;
    if !cluster.is_rotating_root() {
        return None;
    }

    let new_issuer = public_key(&cluster.root_ca.issuer().certificate);
    let mut delaying = Vec::new();
    for node in state.nodes().values() {
        let tls_info = node.description.tls_info.as_ref();
        let has_new_certificate =
            tls_info.is_some_and(|info| info.cert_issuer_public_key == new_issuer);
        if node.status.state != NodeState::Ready && !has_new_certificate {
            delaying.push(node.display_name());
        }
    }
    if delaying.is_empty() {
        return None;
    }

    Some(Finding::new(
        Cause::DelayedRotation,
        format!(
            "the old certificate authority is trusted until these nodes have new certificates: {}",
            list_names(delaying)
        ),
        wording().unblock_rotation(),
    ))
}
