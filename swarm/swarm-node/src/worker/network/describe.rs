//! Translates an assignment into the data plane's desired state.

use std::collections::BTreeSet;

use ipnet::IpNet;
use overlay_dataplane::{
    Algorithm, Forwarding, Host, HostId, Interface, KeyError, Keyring, NamedPort, Network,
    NetworkKind, PortKey, Protocol, PublishOn, Service, State,
};
use swarm_io::is_new_failure;
use swarm_state::{
    AssignedNetwork, AssignedService, Assignment, NodeId,
    object::{self, Cipher, DataPlaneMode, NetworkAttachment},
    spec::{self, PublishMode, max_mtu},
};

use super::profiles::Profiles;
use crate::worker::config::WorkerConfig;

/// Sets the VXLAN port, and blocks tasks from reaching the manager and gossip ports.
pub(super) fn set_ports(state: &mut State, assignment: &Assignment, config: &WorkerConfig) {
    let mut ports = vec![
        PortKey::new(Protocol::Tcp, config.node.manager_port),
        PortKey::new(Protocol::Tcp, config.node.gossip_port),
        PortKey::new(Protocol::Udp, config.node.gossip_port),
    ];

    // Other managers may listen on a different port than this node would.
    for (_, addr) in &assignment.managers {
        ports.push(PortKey::new(Protocol::Tcp, addr.port()));
    }

    state.set_control_ports(ports);
    state.set_vxlan_port(assignment.data_path_port);
}

/// Replaces the data plane's hosts with the assignment's nodes, skipping any without an address.
pub(super) fn set_hosts(
    state: &mut State,
    assignment: &Assignment,
    profiles: &Profiles,
    config: &WorkerConfig,
) {
    let mut removed: BTreeSet<HostId> = state.hosts().map(|(id, _)| id.clone()).collect();

    for node in &assignment.nodes {
        // Use our own address from the config, since the managers learn of a change later than we do.
        let vtep = if node.id == assignment.node {
            Some(config.addresses.data_path.advertised)
        } else {
            node.data_path_addr.or(node.addr)
        };
        let Some(vtep) = vtep else {
            continue;
        };

        let mut host = Host::new(vtep);
        host.control_addr = node.addr;
        host.is_down = node.down;
        host.profile = profiles.of(node.id);
        if let Some(IpNet::V4(ingress)) = node.ingress {
            host.ingress_addr = Some(ingress.addr());
        }

        state.set_host(node.id.as_str(), host);
        removed.remove(node.id.as_str());
    }

    for id in removed {
        state.remove_host(id);
    }
}

/// Adds or changes a network. Returns false if the data plane has rejected it.
pub(super) fn set_network(state: &mut State, node: NodeId, assigned: &AssignedNetwork) -> bool {
    // A network with unusable keys is left out, so that it never runs without encryption.
    let result = match network(assigned) {
        Ok(network) => state
            .set_network(assigned.id.as_str(), network)
            .map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    };
    if let Err(error) = &result
        && is_new_failure((node, assigned.id), error)
    {
        tracing::warn!(network = %assigned.id, error, "the data plane rejected a network");
    }
    result.is_ok()
}

fn network(assigned: &AssignedNetwork) -> Result<Network, KeyError> {
    let mut network = Network::new(assigned.vni, IpNet::default());
    network.subnets = assigned.subnets.iter().map(|subnet| subnet.net).collect();
    network.name = Some(assigned.name.clone());
    network.path_mtu = max_mtu(&assigned.options).ok().flatten();
    network.keys = assigned.keyring.as_ref().map(keyring).transpose()?;

    if assigned.ingress {
        network.kind = NetworkKind::Ingress;
    } else if assigned.internal {
        network.kind = NetworkKind::Internal;
    }

    network.forwarding = match assigned.data_plane {
        DataPlaneMode::Auto => Forwarding::Auto,
        DataPlaneMode::Kernel => Forwarding::Kernel,
        DataPlaneMode::User => Forwarding::UserSpace,
    };

    Ok(network)
}

fn keyring(assigned: &object::Keyring) -> Result<Keyring, KeyError> {
    let algorithm = match assigned.cipher {
        Cipher::Aes128Gcm => Algorithm::Aes128Gcm,
        Cipher::Aes256Gcm => Algorithm::Aes256Gcm,
        Cipher::ChaCha20Poly1305 => Algorithm::ChaCha20Poly1305,
    };

    // A missing active key becomes an empty one, which is rejected for its length.
    let active = assigned
        .keys
        .get(&assigned.active)
        .map_or(&[][..], |key| &key.0);
    let mut keyring = Keyring::new(algorithm, assigned.active, active)?;
    for (id, key) in &assigned.keys {
        keyring = keyring.accept(*id, &key.0)?;
    }
    Ok(keyring)
}

pub(super) fn service(assigned: &AssignedService) -> Service {
    let mut service = Service::new(&assigned.name);
    service.stack.clone_from(&assigned.stack);
    service.is_removed = assigned.is_removed;
    service.publish_on = publish_on(&assigned.publish_on);
    service.policy = assigned.lb_policy.into();
    service.access.clone_from(&assigned.access);

    for vip in &assigned.virtual_ips {
        service = service.with_vip(vip.network.as_str(), vip.addr.addr());
    }
    for (network, aliases) in &assigned.aliases {
        service
            .aliases
            .insert(network.as_str().into(), aliases.clone());
    }

    for port in &assigned.ports {
        if port.mode() == PublishMode::Ingress {
            service = service.with_port(
                port.protocol().into(),
                port.published_port,
                port.target_port,
            );
        }
        if !port.name.is_empty() {
            let named = NamedPort::new(&port.name, port.protocol().into(), port.target_port);
            service.named_ports.push(named);
        }
    }

    service
}

pub(super) fn interface(attachment: &NetworkAttachment) -> Interface {
    let addresses = attachment.addresses.iter().map(IpNet::addr);
    Interface::with_mac(attachment.network_id.as_str(), addresses, attachment.mac)
}

pub(super) fn publish_on(limit: &spec::PublishOn) -> Option<PublishOn> {
    if limit.is_everywhere() {
        return None;
    }

    let mut publish_on = PublishOn::default();
    publish_on.interfaces = limit.interfaces.clone();
    publish_on.networks = limit.networks.clone();
    Some(publish_on)
}
