//! Detects tasks whose specification is outdated.

use crate::State;
use crate::constraint::meets_constraints;
use crate::object::{Service, Task};
use crate::spec::{EndpointSpec, PortConfig};

/// Whether the task has to be replaced because its service's specification has changed. New constraints
/// that the task's node still meets don't count, and neither does spelling out a default value.
pub(crate) fn is_dirty(state: &State, service: &Service, task: &Task) -> bool {
    if task.spec_version == service.spec_version {
        return false;
    }

    let template = &service.spec.task_template;
    if !same_endpoint(&task.endpoint_spec, &service.endpoint.spec)
        || lacks_fixed_address(service, task)
    {
        return true;
    }

    // The plain comparison is cheap and covers the usual case: the service was only scaled.
    if *task.spec == *template {
        return false;
    }
    if task.spec.normalized() != template.normalized() {
        return true;
    }

    // Only the placement can differ now, which matters only if the task's node no longer meets the
    // constraints.
    let placement = task.spec.placement.clone().unwrap_or_default();
    if placement == template.placement.clone().unwrap_or_default() {
        return false;
    }
    let node = task.node_id.and_then(|node| state.node(node));
    node.is_none_or(|node| !meets_constraints(node, template.constraints()))
}

/// Whether the task's addresses differ from `task-addresses`. One that has none yet will be given the
/// right ones.
fn lacks_fixed_address(service: &Service, task: &Task) -> bool {
    let fixed = service.spec.fixed_addresses().of_slot(task.slot);
    !task.networks.is_empty()
        && fixed
            .into_iter()
            .any(|addr| !task.has_address_in(&[addr..=addr]))
}

fn same_endpoint(a: &EndpointSpec, b: &EndpointSpec) -> bool {
    a.mode() == b.mode()
        && a.ports.len() == b.ports.len()
        && a.ports.iter().zip(&b.ports).all(|(a, b)| same_port(a, b))
}

fn same_port(a: &PortConfig, b: &PortConfig) -> bool {
    a.protocol() == b.protocol()
        && a.mode() == b.mode()
        && a.target_port == b.target_port
        && a.published_port == b.published_port
}
