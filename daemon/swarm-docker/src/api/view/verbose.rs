//! The services of a network: `docker network inspect --verbose`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::Serialize;
use swarm_state::object::{AttachmentGrant, Network, Task, TaskState};
use swarm_state::spec::PortConfig;
use swarm_state::{Assignment, NetworkId, NodeId, ServiceTask, State};

use super::node_attachment::node_attachment;
use super::or_empty;
use crate::api::app::sha256_hex;

/// A service in a network.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct NetworkServiceView {
    #[serde(rename = "VIP", serialize_with = "or_empty")]
    pub vip: Option<IpAddr>,
    pub ports: Vec<String>,
    #[serde(rename = "LocalLBIndex")]
    pub local_lb_index: u32,
    pub tasks: Vec<BackendView>,
}

/// A task of a service, or a node's own endpoint.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct BackendView {
    pub name: String,
    #[serde(rename = "EndpointID")]
    pub endpoint_id: String,
    #[serde(rename = "EndpointIP")]
    pub endpoint_ip: IpAddr,
    pub info: InfoView,
}

/// Location of a [`BackendView`].
#[derive(Clone, Debug, Serialize)]
pub struct InfoView {
    #[serde(rename = "Host IP", serialize_with = "or_empty")]
    pub host_ip: Option<IpAddr>,
}

/// Returns the services of a network by name. The nodes' own endpoints have an empty name.
pub(crate) fn services(state: &State, network: &Network) -> BTreeMap<String, NetworkServiceView> {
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
                vip: vip.map(|vip| vip.addr()),
                ports: ports(&service.endpoint.ports, network.is_ingress()),
                local_lb_index: 0,
                tasks,
            };
            all.insert(service.spec.name.clone(), view);
        }
    }

    let backends = state
        .nodes()
        .keys()
        .filter_map(|node| node_backend(state, network, *node));
    let nodes = NetworkServiceView {
        vip: None,
        ports: Vec::new(),
        local_lb_index: 0,
        tasks: backends.collect(),
    };
    if !nodes.tasks.is_empty() {
        all.insert(String::new(), nodes);
    }

    all
}

/// Like [`services`], but for a worker, which doesn't know the states of remote tasks and so lists all
/// unfinished ones.
pub(crate) fn assigned_services(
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
                vip: vip.map(|vip| vip.addr.addr()),
                ports: ports(&service.ports, is_ingress),
                local_lb_index: 0,
                tasks,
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
        endpoint_ip: attachment.addresses.first()?.addr(),
        info: InfoView {
            host_ip: node.data_path_addr.or(node.addr),
        },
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
        endpoint_ip: addr.addr(),
        info: InfoView {
            host_ip: underlay_address(state, task.node_id?),
        },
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
        endpoint_ip: addr.addr(),
        info: InfoView {
            host_ip: underlay_address(state, member.node_id),
        },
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
        endpoint_ip: addr,
        info: InfoView {
            host_ip: underlay_address(state, node),
        },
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_absent_vip_is_a_text_that_go_can_parse() {
        let view = NetworkServiceView {
            vip: None,
            ports: Vec::new(),
            local_lb_index: 0,
            tasks: Vec::new(),
        };
        assert_eq!(serde_json::to_value(view).unwrap()["VIP"], "");
    }
}
