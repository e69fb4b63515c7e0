//! Allocates and releases the addresses of tasks, nodes and services.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_core::MacAddr;
use overlay_ipam::{
    AddressRequest, Command as IpamCommand, IpamError, Lease, NetworkKey, Owner, OwnerKey,
    Reply as IpamReply,
};

use crate::object::{Network, NetworkAttachment, Service, Task, VirtualIp};
use crate::table::Key;
use crate::{ClusterVersion, NetworkId, NodeId, ServiceId, State, TaskId, Timestamp};

impl State {
    /// Allocates all requested addresses or none. An owner that already has an address keeps it, and an automatic
    /// network that is full grows.
    pub(super) fn acquire(
        &mut self,
        mut requests: Vec<AddressRequest>,
    ) -> Result<Vec<Lease>, IpamError> {
        if requests.is_empty() {
            return Ok(Vec::new());
        }

        self.avoid_fixed_addresses(&mut requests);
        match self.acquire_without_growth(requests.clone()) {
            Err(error)
                if self.grows_on_demand()
                    && self.growth_for(&error).is_some()
                    && self.check_with_growth(self.now, requests.clone()).is_ok() =>
            {
                // Growth is rare, so we can afford a copy for the case that the pools run out on the way.
                let backup = self.clone();
                self.grow_and_acquire(&requests)
                    .inspect_err(|_| *self = backup)
            }
            result => result,
        }
    }

    fn acquire_without_growth(
        &mut self,
        requests: Vec<AddressRequest>,
    ) -> Result<Vec<Lease>, IpamError> {
        let command = IpamCommand::Acquire { requests };
        match self.ipam.apply(self.now.as_millis(), &command)? {
            IpamReply::Leases(leases) => Ok(leases),
            IpamReply::Subnets(_) | IpamReply::Done | _ => Ok(Vec::new()),
        }
    }

    /// Grows networks until all requests fit. After an error, some may have grown.
    fn grow_and_acquire(&mut self, requests: &[AddressRequest]) -> Result<Vec<Lease>, IpamError> {
        loop {
            let error = match self.acquire_without_growth(requests.to_vec()) {
                Ok(leases) => return Ok(leases),
                Err(error) => error,
            };
            let Some((network, growth)) = self.growth_for(&error) else {
                return Err(error);
            };

            let mut changes = Vec::new();
            if self.grow_network(&mut changes, network, &growth).is_err() || changes.is_empty() {
                return Err(error);
            }
            self.growths.append(&mut changes);
        }
    }

    /// Whether the log entry that needs an address also grows its network. Otherwise the leader does so a moment later.
    fn grows_on_demand(&self) -> bool {
        self.has_reached(ClusterVersion::V0_4)
    }

    /// Checks whether [`acquire`](Self::acquire) would find all requested addresses.
    pub(crate) fn check_available(
        &self,
        now: Timestamp,
        mut requests: Vec<AddressRequest>,
    ) -> Result<(), IpamError> {
        self.avoid_fixed_addresses(&mut requests);
        self.check_with_growth(now, requests)
    }

    /// Assumes that a network which can grow has room for all requests.
    fn check_with_growth(
        &self,
        now: Timestamp,
        mut requests: Vec<AddressRequest>,
    ) -> Result<(), IpamError> {
        loop {
            let command = IpamCommand::Acquire {
                requests: requests.clone(),
            };
            let Err(error) = self.ipam.check(now.as_millis(), &command) else {
                return Ok(());
            };

            let Some((network, _)) = self.growth_for(&error).filter(|_| self.grows_on_demand())
            else {
                return Err(error);
            };
            requests.retain(|request| request.network.as_str() != network.as_str());
        }
    }

    /// Applies an allocator command that cannot fail, or whose failure needs no handling.
    pub(super) fn apply_to_ipam(&mut self, command: &IpamCommand) {
        let _ = self.ipam.apply(self.now.as_millis(), command);
    }

    /// Turns an allocator error into a message for users, with names instead of ids and the time at
    /// which an address becomes free.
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

        let mut text = match error {
            IpamError::Quarantined {
                addr, next_free, ..
            } => {
                let hint = free_hint(*next_free);
                format!("{addr} in network {key} was released recently{hint}")
            }
            _ => error.to_string(),
        };

        // The allocator knows only the ids of the holder and of the network.
        if let IpamError::InUse { holder, .. } = error
            && let Some(name) = self.attachment_name(holder)
        {
            text = text.replace(&holder.to_string(), name);
        }
        if let Some(network) = self.network_of(key) {
            text = text.replace(key.as_str(), &network.spec.name);
        }

        if let Some(at) = free_at_ms.and_then(Timestamp::from_unsigned_millis) {
            text += &format!(
                "; it is free again at {at}, or when all nodes have acknowledged its release"
            );
        }

        text
    }

    fn attachment_name(&self, owner: &Owner) -> Option<&str> {
        let Owner::Task(key) = owner else {
            return None;
        };
        let attachment = self.attachments.get(&key.to_string().parse().ok()?)?;
        Some(&attachment.name)
    }

    /// Looks up the network that an allocator key refers to.
    pub(crate) fn network_of(&self, key: &NetworkKey) -> Option<&Network> {
        self.network(network_id(key)?)
    }

    /// Releases the owner's addresses in one network.
    pub(super) fn release(&mut self, network: NetworkId, owner: Owner) {
        let network = network_key(network);
        let Some(lease) = self.ipam.lease(&network, &owner) else {
            return;
        };

        let command = IpamCommand::Release {
            network,
            owner,
            generation: lease.generation,
        };
        self.apply_to_ipam(&command);
    }

    /// Releases the owner's addresses in all networks.
    pub(super) fn release_all(&mut self, owner: Owner) {
        self.apply_to_ipam(&IpamCommand::ReleaseOwner { owner });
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

        let owner = node_owner(node);
        networks
            .iter()
            .filter(|network| !known.attachments.contains_key(network))
            .map(|network| request(*network, &owner))
            .collect()
    }

    /// Copies a node's own leases into its object, and returns whether there were any.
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

        self.nodes.update(&node, |known| {
            for network in networks {
                let addresses = addresses_in(&own, *network);
                if !addresses.is_empty() {
                    known.attachments.insert(*network, addresses);
                }
            }
            known.meta.update(self.index, self.now, self.leader_clock);
        });

        for network in networks {
            self.cancel_detachment(node, *network);
        }

        true
    }

    /// Releases a node's own addresses in networks without a task or attachment on the node, except
    /// the ingress network. Returns whether there were any.
    pub(super) fn detach_node(&mut self, node: NodeId) -> bool {
        let Some(known) = self.nodes.get(&node) else {
            return false;
        };

        // Every node takes part in the routing mesh, so it stays in the ingress network.
        let mut used = BTreeSet::new();
        if let Some(ingress) = self.ingress() {
            used.insert(ingress.id);
        }
        for task in self.tasks_on(node).filter(|task| !task.has_ended()) {
            used.extend(task.networks.iter().map(|attachment| attachment.network_id));
        }

        let unused: Vec<NetworkId> = known
            .attachments
            .keys()
            .copied()
            .filter(|network| !used.contains(network) && !self.has_grants_in(node, *network))
            .collect();
        for network in &unused {
            // Release first: the detachment records the sequence number of this release.
            self.release(*network, node_owner(node));
            self.record_detachment(node, *network, &[]);
            self.nodes.update(&node, |known| {
                known.attachments.remove(network);
                known.meta.update(self.index, self.now, self.leader_clock);
            });
        }

        !unused.is_empty()
    }
}

/// Requests for the addresses of a task.
pub(crate) fn task_requests(state: &State, service: &Service, task: &Task) -> Vec<AddressRequest> {
    let owner = task_owner(task.id);
    let fixed = service.spec.fixed_addresses().of_slot(task.slot);

    let requests = task_networks(state, service).into_iter().map(|network| {
        let addresses = fixed.iter().copied();
        request(network.id, &owner)
            .with_addrs(addresses.filter(|addr| state.is_in_network(network.id, *addr)))
    });
    requests.collect()
}

/// Like [`task_requests`], plus a node address in each network that has no node yet. Otherwise tasks
/// could use up a network and leave no address for a node to run them on.
pub(crate) fn task_and_node_requests(
    state: &State,
    service: &Service,
    task: &Task,
) -> Vec<AddressRequest> {
    let mut requests = task_requests(state, service, task);

    // These requests are only checked, so the owner can be a placeholder.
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

/// Returns the networks of a service's tasks, starting with the ingress network if the service publishes a port through
/// the routing mesh.
pub(super) fn task_networks(state: &State, service: &Service) -> Vec<TaskNetwork> {
    let mut networks = Vec::new();
    if let Some(endpoint) = &service.spec.endpoint_spec
        && endpoint.has_ingress_ports()
        && let Some(ingress) = state.ingress()
    {
        networks.push(TaskNetwork {
            id: ingress.id,
            aliases: Vec::new(),
        });
    }

    let mut seen: BTreeSet<NetworkId> = networks.iter().map(|network| network.id).collect();
    for target in service.spec.task_networks() {
        // This skips the target `host`, which is not an overlay network.
        let Ok(id) = target.target.parse::<NetworkId>() else {
            continue;
        };

        if state.networks.contains_key(&id) && seen.insert(id) {
            networks.push(TaskNetwork {
                id,
                aliases: target.aliases.clone(),
            });
        }
    }

    networks
}

/// Builds a task's network attachments from its leases, skipping networks in which it has none.
pub(super) fn attachments(networks: Vec<TaskNetwork>, leases: &[Lease]) -> Vec<NetworkAttachment> {
    let mut attachments = Vec::new();
    for network in networks {
        let addresses = addresses_in(leases, network.id);
        if let Some(first) = addresses.first() {
            let mac = mac_of(first.addr());
            attachments.push(NetworkAttachment {
                network_id: network.id,
                addresses,
                mac,
                aliases: network.aliases,
            });
        }
    }
    attachments
}

/// The addresses of an attachment in a network; `None` if the leases contain none.
pub(super) fn network_attachment(
    id: TaskId,
    network: NetworkId,
    leases: &[Lease],
) -> Option<NetworkAttachment> {
    let owner = task_owner(id);
    let own = leases.iter().filter(|lease| lease.owner == owner);
    let network = TaskNetwork {
        id: network,
        aliases: Vec::new(),
    };
    attachments(vec![network], &own.cloned().collect::<Vec<_>>()).pop()
}

/// The virtual IPs among these leases, in the same order.
pub(super) fn virtual_ips(state: &State, leases: &[Lease]) -> Vec<VirtualIp> {
    let mut virtual_ips = Vec::new();
    for lease in leases
        .iter()
        .filter(|lease| matches!(lease.owner, Owner::Vip(_)))
    {
        if let Some(network) = state.network_of(&lease.network) {
            virtual_ips.push(VirtualIp {
                network: network.id,
                addr: net_of(lease),
            });
        }
    }
    virtual_ips
}

/// A suffix for an error message that suggests a free address or subnet, if there is one.
pub(super) fn free_hint(next_free: Option<impl Display>) -> String {
    match next_free {
        Some(free) => format!("; {free} is free"),
        None => String::new(),
    }
}

pub(super) fn request(network: NetworkId, owner: &Owner) -> AddressRequest {
    AddressRequest::new(network_key(network), owner.clone())
}

pub(crate) fn network_key(network: NetworkId) -> NetworkKey {
    NetworkKey::new(network.as_str())
}

fn network_id(key: &NetworkKey) -> Option<NetworkId> {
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
    leases
        .iter()
        .filter(|lease| lease.network.as_str() == network.as_str())
        .map(net_of)
        .collect()
}

fn net_of(lease: &Lease) -> IpNet {
    IpNet::new(lease.addr, lease.prefix_len).unwrap_or_else(|_| IpNet::from(lease.addr))
}

/// Derives a MAC address as Docker does: `02:42`, followed by the last four bytes of the IP address.
fn mac_of(addr: IpAddr) -> MacAddr {
    match addr {
        IpAddr::V4(v4) => MacAddr::from_ipv4(v4),
        IpAddr::V6(v6) => {
            let [.., a, b, c, d] = v6.octets();
            MacAddr::new([0x02, 0x42, a, b, c, d])
        }
    }
}
