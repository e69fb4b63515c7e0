//! The services of a network: `docker network inspect --verbose`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use swarm_state::object::{AttachmentGrant, Network, Task, TaskState};
use swarm_state::spec::{Labels, PortConfig};
use swarm_state::{Assignment, NetworkId, NodeId, ServiceTask, State, api_objects};

use crate::common::{or_empty, sha256_hex};
use crate::node_attachment::node_attachment;

api_objects! {
    /// A service in a network.
    pub struct NetworkServiceView {
        vip: String = "VIP" or Zero,
        ports: Vec<String> = "Ports" or Zero,
        local_lb_index: i64 = "LocalLBIndex" or Zero,
        tasks: Vec<BackendView> = "Tasks" or Zero,
    }

    /// A task of a service, or a node's own endpoint.
    pub struct BackendView {
        name: String = "Name" or Zero,
        endpoint_id: String = "EndpointID" or Zero,
        endpoint_ip: String = "EndpointIP" or Zero,
        info: Labels = "Info" or Zero,
    }
}

/// Returns the services of a network by name. The nodes' own endpoints have an empty name.
pub fn network_services(state: &State, network: &Network) -> BTreeMap<String, NetworkServiceView> {
    let mut all: BTreeMap<String, NetworkServiceView> = BTreeMap::new();
    for service in state.services().values() {
        let mut tasks: Vec<BackendView> = state
            .tasks_of(service.id)
            .filter_map(|task| backend(state, network, task))
            .collect();
        let members = state.members_of(service);
        tasks.extend(members.filter_map(|member| member_backend(state, network, member)));

        // A service in DNS round-robin mode has tasks in the network, but no VIP.
        let vip = service.virtual_ip(network.id);
        if vip.is_some() || !tasks.is_empty() {
            let view = NetworkServiceView {
                vip: or_empty(vip.map(|vip| vip.addr())),
                ports: ports(&service.endpoint.ports, network.is_ingress()),
                tasks,
                ..NetworkServiceView::default()
            };
            all.insert(service.spec.name.clone(), view);
        }
    }

    let backends = state
        .nodes()
        .keys()
        .filter_map(|node| node_backend(state, network, *node));
    let nodes = NetworkServiceView {
        tasks: backends.collect(),
        ..NetworkServiceView::default()
    };
    if !nodes.tasks.is_empty() {
        all.insert(String::new(), nodes);
    }

    all
}

/// Like [`network_services`], but for a worker, which doesn't know the states of remote tasks and so lists all
/// unfinished ones.
pub fn assigned_network_services(
    assignment: &Assignment,
    network: NetworkId,
) -> BTreeMap<String, NetworkServiceView> {
    let is_ingress = assignment
        .networks
        .iter()
        .any(|candidate| candidate.id == network && candidate.ingress);

    let mut all = BTreeMap::new();
    for service in &assignment.services {
        let tasks: Vec<BackendView> = service
            .tasks
            .iter()
            .filter_map(|task| assigned_backend(assignment, network, task))
            .collect();

        let vip = service
            .virtual_ips
            .iter()
            .find(|vip| vip.network == network);
        if !service.is_removed && (vip.is_some() || !tasks.is_empty()) {
            let view = NetworkServiceView {
                vip: or_empty(vip.map(|vip| vip.addr.addr())),
                ports: ports(&service.ports, is_ingress),
                tasks,
                ..NetworkServiceView::default()
            };
            all.insert(service.name.clone(), view);
        }
    }
    all
}

fn assigned_backend(
    assignment: &Assignment,
    network: NetworkId,
    task: &ServiceTask,
) -> Option<BackendView> {
    let attachment = task
        .networks
        .iter()
        .find(|attachment| attachment.network_id == network)?;
    let node = assignment.nodes.iter().find(|node| node.id == task.node)?;

    let name = task.container_name.clone();
    Some(BackendView {
        endpoint_id: sha256_hex(&[name.as_bytes(), network.as_str().as_bytes()]),
        name,
        endpoint_ip: attachment.addresses.first()?.addr().to_string(),
        info: location(node.data_path_addr.or(node.addr)),
        ..BackendView::default()
    })
}

fn backend(state: &State, network: &Network, task: &Task) -> Option<BackendView> {
    if task.status.state != TaskState::Running {
        return None;
    }
    let addr = task.attachment(network.id)?.addresses.first()?;

    let name = task.container_name();
    Some(BackendView {
        endpoint_id: sha256_hex(&[name.as_bytes(), network.id.as_str().as_bytes()]),
        name,
        endpoint_ip: addr.addr().to_string(),
        info: location(underlay_address(state, task.node_id?)),
        ..BackendView::default()
    })
}

fn member_backend(
    state: &State,
    network: &Network,
    member: &AttachmentGrant,
) -> Option<BackendView> {
    let addr = member.in_network(network.id)?.addresses.first()?;

    Some(BackendView {
        endpoint_id: sha256_hex(&[member.name.as_bytes(), network.id.as_str().as_bytes()]),
        name: member.name.clone(),
        endpoint_ip: addr.addr().to_string(),
        info: location(underlay_address(state, member.node_id)),
        ..BackendView::default()
    })
}

fn node_backend(state: &State, network: &Network, node: NodeId) -> Option<BackendView> {
    let addr = node_attachment(&state.node(node)?.attachments, network.id)?
        .addresses
        .first()?
        .addr();

    let name = format!("{}-endpoint", network.spec.name);
    Some(BackendView {
        endpoint_id: sha256_hex(&[
            name.as_bytes(),
            node.as_str().as_bytes(),
            network.id.as_str().as_bytes(),
        ]),
        name,
        endpoint_ip: addr.to_string(),
        info: location(underlay_address(state, node)),
        ..BackendView::default()
    })
}

fn underlay_address(state: &State, node: NodeId) -> Option<IpAddr> {
    let node = state.node(node)?;
    node.data_path_addr.or(node.status.addr)
}

/// Only the ingress network lists the published ports.
fn ports(published: &[PortConfig], is_ingress: bool) -> Vec<String> {
    if !is_ingress {
        return Vec::new();
    }

    published
        .iter()
        .map(|port| {
            format!(
                "Target: {}, Publish: {}",
                port.target_port, port.published_port
            )
        })
        .collect()
}

fn location(host: Option<IpAddr>) -> Labels {
    Labels::from([("Host IP".to_owned(), or_empty(host))])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_absent_vip_is_a_text_that_go_can_parse() {
        let view = NetworkServiceView::default();
        assert_eq!(serde_json::to_value(view).unwrap()["VIP"], "");
    }
}
