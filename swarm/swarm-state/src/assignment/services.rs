//! What a node learns about the services in its networks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::types::{AssignedService, ServiceTask};
use crate::object::{NetworkAttachment, Task};
use crate::spec::{LbPolicy, MAX_HOSTNAME_LEN, NetworkTarget, PublishOn, ServiceSpec, has_actions};
use crate::{NetworkId, ServiceId, State};

/// `None` if the service does not concern nodes in these networks.
pub(super) fn assigned_service(
    state: &State,
    id: ServiceId,
    networks: &BTreeSet<NetworkId>,
) -> Option<Arc<AssignedService>> {
    let tasks = tasks_of_service(state, id, networks);
    let Some(service) = state.service(id) else {
        return removed_service(state, id, tasks, networks).map(Arc::new);
    };

    let aliases = aliases(service.spec.task_networks(), networks);
    if tasks.is_empty() && aliases.is_empty() && !service.endpoint.spec.has_ingress_ports() {
        return None;
    }

    Some(Arc::new(AssignedService {
        id,
        name: service.spec.name.clone(),
        mode: service.endpoint.spec.mode(),
        virtual_ips: service.endpoint.virtual_ips.clone(),
        ports: service.endpoint.ports.clone(),
        aliases,
        publish_on: PublishOn::of_service(&service.spec).unwrap_or_default(),
        lb_policy: LbPolicy::of_service(&service.spec).unwrap_or_default(),
        tasks,
        stack: service.spec.stack().cloned(),
        access: state.access_of(service),
        is_removed: false,
    }))
}

/// Describes a removed service; `None` if it has no tasks left in these networks.
fn removed_service(
    state: &State,
    id: ServiceId,
    tasks: Vec<ServiceTask>,
    networks: &BTreeSet<NetworkId>,
) -> Option<AssignedService> {
    if tasks.is_empty() {
        return None;
    }

    let removed = state.removed_services.get(&id)?;
    Some(AssignedService {
        id,
        name: removed.name.clone(),
        mode: removed.mode,
        virtual_ips: state.remaining_vips(id).cloned().collect(),
        ports: Vec::new(),
        aliases: aliases(&removed.networks, networks),
        publish_on: PublishOn::default(),
        lb_policy: LbPolicy::default(),
        tasks,
        stack: removed.labels.get(ServiceSpec::STACK_LABEL).cloned(),
        access: removed.access.clone(),
        is_removed: true,
    })
}

/// The tasks of a service that have not ended, with their attachments to `networks`.
fn tasks_of_service(
    state: &State,
    service: ServiceId,
    networks: &BTreeSet<NetworkId>,
) -> Vec<ServiceTask> {
    let mut tasks = Vec::new();
    for task in state.tasks_of(service).filter(|task| !task.has_ended()) {
        let Some(node) = task.node_id else { continue };
        let attachments = task
            .networks
            .iter()
            .filter(|attachment| networks.contains(&attachment.network_id));
        let networks: Vec<NetworkAttachment> = attachments.cloned().collect();
        if !networks.is_empty() {
            tasks.push(ServiceTask {
                id: task.id,
                container_name: task.container_name(),
                hostname: hostname(task),
                node,
                networks,
            });
        }
    }
    tasks
}

fn hostname(task: &Task) -> Option<String> {
    let specified = task.specified_hostname();
    let hostname = if has_actions(specified) {
        task.filled_hostname.clone()?
    } else {
        specified.to_owned()
    };

    (1..=MAX_HOSTNAME_LEN)
        .contains(&hostname.len())
        .then_some(hostname)
}

/// The networks of a service that are among `networks`, with its additional names there.
fn aliases(
    targets: &[NetworkTarget],
    networks: &BTreeSet<NetworkId>,
) -> BTreeMap<NetworkId, Vec<String>> {
    let mut aliases = BTreeMap::new();
    for target in targets {
        if let Ok(id) = target.target.parse()
            && networks.contains(&id)
        {
            aliases.insert(id, target.aliases.clone());
        }
    }
    aliases
}
