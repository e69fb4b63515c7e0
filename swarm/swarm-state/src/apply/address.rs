//! Addresses of tasks, nodes and services: requests to the allocator.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_core::MacAddr;
use overlay_ipam::{
    AddressRequest, Command as IpamCommand, IpamError, Lease, NetworkKey, Owner, OwnerKey,
    Reply as IpamReply,
};

use crate::object::{Attachment, Network, Service, VirtualIp};
use crate::spec::EndpointMode;
use crate::table::Key;
use crate::{NetworkId, NodeId, ServiceId, State, TaskId, Timestamp};

impl State {
    /// Allocates all requested addresses or none. Owners keep the addresses that they have.
    pub(super) fn acquire(
        &mut self,
        requests: Vec<AddressRequest>,
    ) -> Result<Vec<Lease>, IpamError> {
        if requests.is_empty() {
            return Ok(Vec::new());
        }
        match self
            .ipam
            .apply(self.now.as_millis(), &IpamCommand::Acquire { requests })?
        {
            IpamReply::Leases(leases) => Ok(leases),
            IpamReply::Subnets(_) | IpamReply::Done => Ok(Vec::new()),
        }
    }

    /// Checks whether all requested addresses are free.
    pub(super) fn check_available(&self, requests: Vec<AddressRequest>) -> Result<(), IpamError> {
        self.ipam
            .check(self.now.as_millis(), &IpamCommand::Acquire { requests })
    }

    /// The text of an error for users, with the network's name and the time at which an address
    /// becomes free.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the others concern the creation of networks"
    )]
    pub(super) fn describe(&self, error: &IpamError) -> String {
        let (key, free_at_ms) = match error {
            IpamError::AddressesExhausted {
                network,
                free_at_ms,
                ..
            } => (network, *free_at_ms),
            IpamError::Quarantined {
                network,
                free_at_ms,
                ..
            } => (network, Some(*free_at_ms)),
            IpamError::InUse { network, .. } | IpamError::OutsideNetwork { network, .. } => {
                (network, None)
            }
            _ => return error.to_string(),
        };
        let known = network_id(key).and_then(|id| self.networks.get(&id));
        let text = match (error, free_at_ms) {
            (
                IpamError::Quarantined {
                    addr,
                    network,
                    next_free,
                    ..
                },
                _,
            ) => {
                let hint = next_free
                    .map(|free| format!("; {free} is free"))
                    .unwrap_or_default();
                format!("{addr} in network {network} was released recently{hint}")
            }
            _ => error.to_string(),
        };
        let text = known.map_or_else(
            || text.clone(),
            |known| text.replace(key.as_str(), &known.spec.name),
        );
        let free_at = free_at_ms
            .and_then(|free_at| i64::try_from(free_at).ok())
            .map(Timestamp::from_millis);
        let hint = free_at.map(|at| {
            format!("; it is free again at {at}, or when all nodes have acknowledged its release")
        });
        text + &hint.unwrap_or_default()
    }

    /// Releases the owner's addresses in one network.
    pub(super) fn release(&mut self, network: NetworkId, owner: Owner) {
        let network = network_key(network);
        if let Some(lease) = self.ipam.lease(&network, &owner) {
            let command = IpamCommand::Release {
                network,
                owner,
                generation: lease.generation,
            };
            let _ = self.ipam.apply(self.now.as_millis(), &command); // cannot fail
        }
    }

    /// Releases the owner's addresses in all networks.
    pub(super) fn release_all(&mut self, owner: Owner) {
        let _ = self
            .ipam
            .apply(self.now.as_millis(), &IpamCommand::ReleaseOwner { owner }); // cannot fail
    }

    /// Requests for the virtual IPs of a service, one per network, the ingress network first.
    pub(super) fn vip_requests(&self, service: &Service) -> Vec<AddressRequest> {
        if service.spec.endpoint().mode() == EndpointMode::Dnsrr {
            return Vec::new();
        }
        let owner = vip_owner(service.id);
        task_networks(self, service)
            .iter()
            .map(|network| request(network.id, &owner))
            .collect()
    }

    /// Allocates a node's own addresses in networks where it has none. Returns whether it got any.
    pub(super) fn attach_node(
        &mut self,
        node: NodeId,
        networks: &[NetworkId],
    ) -> Result<bool, IpamError> {
        let leases = self.acquire(self.node_requests(node, networks))?;
        Ok(self.store_attachments(node, networks, &leases))
    }

    /// Requests for a node's own addresses in networks where it has none.
    pub(super) fn node_requests(
        &self,
        node: NodeId,
        networks: &[NetworkId],
    ) -> Vec<AddressRequest> {
        let Some(known) = self.nodes.get(&node) else {
            return Vec::new();
        };
        let missing = networks
            .iter()
            .filter(|network| !known.attachments.contains_key(network));
        let owner = node_owner(node);
        missing.map(|network| request(*network, &owner)).collect()
    }

    /// Stores the leases of a node in the node. Returns whether there were any; leases of other
    /// owners are ignored.
    pub(super) fn store_attachments(
        &mut self,
        node: NodeId,
        networks: &[NetworkId],
        leases: &[Lease],
    ) -> bool {
        let owner = node_owner(node);
        let own: Vec<Lease> = leases
            .iter()
            .filter(|lease| lease.owner == owner)
            .cloned()
            .collect();
        if own.is_empty() {
            return false;
        }
        let (index, now) = (self.index, self.now);
        self.nodes.update(&node, |known| {
            for network in networks {
                let addresses = addresses_in(&own, *network);
                if !addresses.is_empty() {
                    known.attachments.insert(*network, addresses);
                }
            }
            known.meta.update(index, now);
        });
        for network in networks {
            self.cancel_detachment(node, *network);
        }
        true
    }

    /// Releases a node's own addresses in networks without a task or container on the node, except
    /// the ingress network. Returns whether there were any.
    pub(super) fn detach_node(&mut self, node: NodeId) -> bool {
        let Some(known) = self.nodes.get(&node) else {
            return false;
        };
        let tasks = self.tasks_on(node).filter(|task| !task.has_ended());
        let containers = self.containers.find(&Key::Node(node));
        let used: BTreeSet<NetworkId> = tasks
            .flat_map(|task| &task.networks)
            .chain(containers.map(|container| &container.attachment))
            .map(|attachment| attachment.network_id)
            .chain(ingress_network(self).map(|network| network.id))
            .collect();
        let attached = known.attachments.keys().copied();
        let unused: Vec<NetworkId> = attached.filter(|network| !used.contains(network)).collect();
        for network in &unused {
            self.release(*network, node_owner(node));
            self.record_detachment(node, *network, &[]);
            let (index, now) = (self.index, self.now);
            self.nodes.update(&node, |known| {
                known.attachments.remove(network);
                known.meta.update(index, now);
            });
        }
        !unused.is_empty()
    }
}

/// The ingress network, if there is one.
pub(crate) fn ingress_network(state: &State) -> Option<&Network> {
    state.networks.find(&Key::Ingress).next()
}

/// Requests for the addresses of a task.
pub(crate) fn task_requests(state: &State, service: &Service, task: TaskId) -> Vec<AddressRequest> {
    let owner = task_owner(task);
    task_networks(state, service)
        .iter()
        .map(|network| request(network.id, &owner))
        .collect()
}

/// The same, and one address for a node in each network that no node is attached to: the task's
/// node will need it.
pub(crate) fn task_and_node_requests(
    state: &State,
    service: &Service,
    task: TaskId,
) -> Vec<AddressRequest> {
    let mut requests = task_requests(state, service, task);
    let owner = Owner::Node(OwnerKey::new("the first node"));
    for network in task_networks(state, service) {
        if state.nodes.find(&Key::Network(network.id)).next().is_none() {
            requests.push(request(network.id, &owner));
        }
    }
    requests
}

/// A network that the tasks of a service are attached to.
pub(super) struct TaskNetwork {
    pub(super) id: NetworkId,
    /// Additional names of the service in this network.
    pub(super) aliases: Vec<String>,
}

/// The networks of a service's tasks. The ingress network is the first one, if the routing mesh
/// publishes a port.
pub(super) fn task_networks(state: &State, service: &Service) -> Vec<TaskNetwork> {
    let mut networks = Vec::new();
    if service.spec.endpoint().ingress_ports().next().is_some() {
        networks.extend(ingress_network(state).map(|ingress| TaskNetwork {
            id: ingress.id,
            aliases: Vec::new(),
        }));
    }
    for target in service.spec.task_networks() {
        match target.target.parse::<NetworkId>() {
            Ok(id)
                if state.networks.contains_key(&id)
                    && !networks.iter().any(|network| network.id == id) =>
            {
                networks.push(TaskNetwork {
                    id,
                    aliases: target.aliases.clone(),
                });
            }
            Ok(_) | Err(_) => {} // removed in the meantime
        }
    }
    networks
}

/// The attachments of a task with these leases.
pub(super) fn attachments(networks: Vec<TaskNetwork>, leases: &[Lease]) -> Vec<Attachment> {
    let mut attachments = Vec::new();
    for network in networks {
        let addresses = addresses_in(leases, network.id);
        if let Some(first) = addresses.first() {
            let mac = mac_of(first.addr());
            attachments.push(Attachment {
                network_id: network.id,
                addresses,
                mac,
                aliases: network.aliases,
            });
        }
    }
    attachments
}

/// The virtual IPs with these leases, in the same order.
pub(super) fn virtual_ips(state: &State, leases: &[Lease]) -> Vec<VirtualIp> {
    let mut virtual_ips = Vec::new();
    for lease in leases {
        if let Some(network) =
            network_id(&lease.network).filter(|id| state.networks.contains_key(id))
        {
            virtual_ips.push(VirtualIp {
                network,
                addr: net_of(lease),
            });
        }
    }
    virtual_ips
}

fn request(network: NetworkId, owner: &Owner) -> AddressRequest {
    AddressRequest {
        network: network_key(network),
        owner: owner.clone(),
        addr: None,
    }
}

pub(crate) fn network_key(network: NetworkId) -> NetworkKey {
    NetworkKey::new(network.as_str())
}

/// The network that a key of the allocator stands for.
pub(crate) fn network_id(key: &NetworkKey) -> Option<NetworkId> {
    key.as_str().parse().ok()
}

pub(crate) fn node_key(node: NodeId) -> OwnerKey {
    OwnerKey::new(node.as_str())
}

pub(crate) fn vip_owner(service: ServiceId) -> Owner {
    Owner::Vip(OwnerKey::new(service.as_str()))
}

pub(crate) fn node_owner(node: NodeId) -> Owner {
    Owner::Node(node_key(node))
}

pub(crate) fn task_owner(task: TaskId) -> Owner {
    Owner::Task(OwnerKey::new(task.as_str()))
}

fn addresses_in(leases: &[Lease], network: NetworkId) -> Vec<IpNet> {
    let here = leases
        .iter()
        .filter(|lease| lease.network.as_str() == network.as_str());
    here.map(net_of).collect()
}

fn net_of(lease: &Lease) -> IpNet {
    IpNet::new(lease.addr, lease.prefix_len).unwrap_or_else(|_| IpNet::from(lease.addr))
}

/// 02:42 and the IPv4 address, or the last four bytes of the IPv6 address.
fn mac_of(addr: IpAddr) -> MacAddr {
    match addr {
        IpAddr::V4(v4) => MacAddr::from_ipv4(v4),
        IpAddr::V6(v6) => {
            let [.., a, b, c, d] = v6.octets();
            MacAddr::new([0x02, 0x42, a, b, c, d])
        }
    }
}
