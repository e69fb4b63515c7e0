//! Access policies that name services which do not exist.

use overlay_dataplane::health::list_names;
use swarm_state::State;

use crate::{
    findings::{Cause, Finding},
    wording::wording,
};

/// Such a name is allowed, because services can be created in any order. But a typing error would
/// lock out a client, and whoever creates a service with that name would get its access.
pub(super) fn unknown_clients(state: &State) -> impl Iterator<Item = Finding> {
    state.services().values().filter_map(|service| {
        let unknown = state.unknown_clients(service);
        if unknown.is_empty() {
            return None;
        }

        let name = &service.spec.name;
let hint = if service.spec.stack().is_some() {
"; in a stack, NAME means the stack's own service and /NAME any other"
} else { "" };
        let finding = Finding::new(
            Cause::UnknownClient,
            format!(
                "the label allow-from of service {name} names {}, but there is no such service{hint}",
                list_names(unknown)
            ),
            wording().correct_policy(name),
        );
        Some(finding.about(name))
    })
}
