//! Reservations: addresses that a node holds so that it can start workloads without a leader.
//!
//! A node may be using a reservation without the managers knowing, so they can only ask for it back. It
//! is freed when the node releases it, or when the node or the network is removed.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use overlay_ipam::{AddressState, Usage};

use super::address::{network_attachment, network_key, request, task_owner};
use crate::object::{AttachmentGrant, AttachmentReport, Meta, Node, Reservation, Service};
use crate::table::Key;
use crate::{
    AttachRequest, Change, ClusterVersion, NetworkId, NodeId, ObjectKind, Operation, ReplyValue,
    RequestError, RequestErrorKind, State, TaskId,
};

/// Marks the attachments and reservations of one moment. See [`State::grants_changed_since`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct GrantsVersion {
    attachments: u64,
    reservations: u64,
}

impl State {
    /// Whether the node would get another spare in this network.
    pub fn has_room_for_spare(&self, node: NodeId, network: NetworkId) -> bool {
        let spares = self
            .reservations
            .find(&Key::NodeIn(node, network))
            .filter(|grant| grant.reservation == Some(Reservation::Spare));

        // Short-lived workloads leave dormant grants behind until the network is nearly full. Those
        // count as room, because the oldest ones are recalled as soon as a spare takes an address.
        let reservations = self.reservations.find(&Key::Network(network));
        let recallable = reservations.filter(|grant| {
            grant.reservation == Some(Reservation::Dormant)
                && self.node(grant.node_id).is_some_and(Node::may_be_running)
        });
        let room = recallable.count().saturating_sub(PROTECTED_DORMANT);

        // A node must not enter a network, and get its keys, just by asking for spares.
        self.has_grants_in(node, network)
            && self
                .network(network)
                .is_some_and(|network| network.spec.attachable)
            && spares.count() < Reservation::SPARES_PER_NETWORK
            && self.shortage(network, SPARE_MARGIN) <= room
    }

    /// The attachments and the reservations with this key.
    pub(crate) fn grants<'a>(
        &'a self,
        key: &Key,
    ) -> impl Iterator<Item = &'a Arc<AttachmentGrant>> + use<'a> {
        let attachments = self.attachments.find_shared(key);
        attachments.chain(self.reservations.find_shared(key))
    }

    pub(super) fn count_grants(&self, key: &Key) -> usize {
        self.attachments.count(key) + self.reservations.count(key)
    }

    /// Whether this is the own network of one of the node's attachments or reservations.
    pub(crate) fn has_grants_in(&self, node: NodeId, network: NetworkId) -> bool {
        self.count_grants(&Key::NodeIn(node, network)) > 0
    }

    /// The attachment or reservation with this id.
    pub(crate) fn grant(&self, id: TaskId) -> Option<Arc<AttachmentGrant>> {
        let attachment = self.attachments.share(&id);
        attachment.or_else(|| self.reservations.share(&id))
    }

    pub(crate) const fn grants_version(&self) -> GrantsVersion {
        GrantsVersion {
            attachments: self.attachments.version(),
            reservations: self.reservations.version(),
        }
    }

    /// The attachments and reservations that were added, changed or removed since then. Returns `None` if
    /// any of them may have been.
    pub(crate) fn grants_changed_since(&self, version: GrantsVersion) -> Option<BTreeSet<TaskId>> {
        let attachments = self.attachments.changed_since(version.attachments)?;
        let reservations = self.reservations.changed_since(version.reservations)?;
        Some(attachments.chain(reservations).copied().collect())
    }

    pub(super) fn reservation_of(&self, node: NodeId, id: TaskId) -> Option<&AttachmentGrant> {
        self.reservations
            .get(&id)
            .filter(|grant| grant.node_id == node)
    }

    pub(super) fn reserve(
        &mut self,
        changes: &mut Vec<Change>,
        node: NodeId,
        dormant: &[TaskId],
        spares: &[(TaskId, NetworkId)],
    ) -> Result<ReplyValue, RequestError> {
        if !self.nodes.contains_key(&node) {
            return Err(super::not_found(ObjectKind::Node, node));
        }

        for &id in dormant {
            let Some(mut attachment) = self.attachment_of(node, id).cloned() else {
                continue;
            };

            changes.push(Change::removed(ObjectKind::Task, id, &attachment.name));
            attachment.reservation = Some(Reservation::Dormant);
            attachment
                .meta
                .update(self.index, self.now, self.leader_clock);
            self.attachments.remove(&id);
            self.reservations.insert(id, attachment);
        }

        for &(id, network) in spares {
            if self.check_new_id(node, id).is_ok() && self.has_room_for_spare(node, network) {
                self.add_spare(node, id, network);
            }
        }
        Ok(ReplyValue::Done)
    }

    fn add_spare(&mut self, node: NodeId, id: TaskId, network: NetworkId) {
        // The allocator avoids the ranges of `task-addresses` only when it picks an address itself.
        let mut addrs = self.last_free_addresses(network);
        addrs.retain(|addr| self.check_outside_fixed_ranges(&[*addr], None).is_ok());

        let leases = self.acquire(vec![request(network, &task_owner(id)).with_addrs(addrs)]);
        let Some(mut interface) = network_attachment(id, network, &leases.unwrap_or_default())
        else {
            return;
        };
        self.bind_mac(&mut interface, id.as_str());

        let spare = AttachmentGrant {
            id,
            meta: Meta::new(self.index, self.now, self.leader_clock),
            node_id: node,
            owner: String::new(),
            name: String::new(),
            requested_names: Vec::new(),
            interface,
            service_name: None,
            service_id: None,
            ingress: None,
            report: AttachmentReport::default(),
            reservation: Some(Reservation::Spare),
            former_access: None,
        };
        self.reservations.insert(id, spare);
    }

    /// At most one address of each IP version. Spares come from the end of a subnet, because users
    /// expect their first containers to get the first addresses, and often request those.
    fn last_free_addresses(&self, network: NetworkId) -> Vec<IpAddr> {
        let mut found: Vec<IpAddr> = Vec::new();
        for subnet in self.ipam.subnets(&network_key(network)) {
            let range = subnet.range.unwrap_or(subnet.net);
            if found
                .iter()
                .any(|addr| addr.is_ipv4() == range.addr().is_ipv4())
            {
                continue;
            }

            found.extend(range.hosts().rev().take(MAX_CANDIDATES).find(|addr| {
                let state = self.ipam.explain(*addr).state;
                matches!(state, AddressState::Free { dynamic: true, .. })
            }));
        }
        found
    }

    /// Hands the addresses of `grant` to the requesting workload, along with whichever of the requested
    /// names and service it is entitled to.
    pub(super) fn activate(
        &mut self,
        changes: &mut Vec<Change>,
        grant: AttachmentGrant,
        wanted: &AttachRequest,
    ) -> Result<(), RequestError> {
        let id = grant.id;
        let network = self.network_to_attach(grant.node_id, wanted)?;
        if network.id != grant.interface.network_id || !wanted.fits_addresses_of(&grant) {
            let text = format!("the reservation {id} has other addresses than the requested ones");
            return Err(RequestError::new(RequestErrorKind::InvalidArgument, text));
        }

        let term = wanted.service.as_deref();
        let service = term.and_then(|term| self.service_to_join(term, network).ok());
        let service_name = service.map(|service| service.spec.name.as_str()).or(term);
        let ingress = service.and_then(|service| self.ingress_of_members(service));

        let mut attachment = AttachmentGrant {
            id,
            meta: Meta::new(self.index, self.now, self.leader_clock),
            node_id: grant.node_id,
            owner: wanted.owner.clone(),
            name: wanted.name.clone(),
            requested_names: wanted.names().cloned().collect(),
            interface: grant.interface,
            service_name: service_name.map(str::to_owned),
            service_id: service.map(|service| service.id),
            ingress: grant.ingress,
            report: AttachmentReport::default(),
            reservation: None,
            former_access: None,
        };
        attachment.interface.aliases = self.free_names(network.id, wanted.names());

        match ingress {
            None => self.leave_ingress(&mut attachment),
            Some(ingress) => match self.acquire(vec![request(ingress, &task_owner(id))]) {
                Ok(leases) => attachment.ingress = network_attachment(id, ingress, &leases),
                // The workload still serves the VIP, and the next change to its service retries the
                // allocation.
                Err(_) if wanted.is_running => {}
                Err(error) => {
                    let text = self.describe(&error);
                    return Err(RequestError::new(RequestErrorKind::ResourceExhausted, text));
                }
            },
        }

        self.reservations.remove(&id);
        self.attachments.insert(id, attachment);
        changes.push(Change::created(ObjectKind::Task, id, &wanted.name));
        Ok(())
    }

    fn leave_ingress(&mut self, attachment: &mut AttachmentGrant) {
        if let Some(ingress) = attachment.ingress.take() {
            self.release(ingress.network_id, task_owner(attachment.id));
        }
    }

    /// Applies a change of a service to dormant attachments. Otherwise a node could take the
    /// service's traffic by starting one. `versions` are the service before and after the change.
    pub(super) fn update_dormant(&mut self, versions: &[Arc<Service>]) {
        let concerned = self.reservations.values().filter(|dormant| {
            let network = dormant.interface.network_id;
            versions.iter().any(|service| {
                dormant.service_name.as_ref() == Some(&service.spec.name)
                    || dormant
                        .requested_names
                        .iter()
                        .any(|name| self.is_name_of(service, network, name))
            })
        });
        let concerned: Vec<AttachmentGrant> = concerned.cloned().collect();

        for mut dormant in concerned {
            let network = dormant.interface.network_id;
            dormant.interface.aliases = self.free_names(network, dormant.requested_names.iter());

            let wanted = dormant.service_name.as_deref().zip(self.network(network));
            let service = wanted.and_then(|(name, network)| {
                let service = self.service_to_join(name, network).ok()?;
                (service.spec.name == name).then_some(service)
            });
            dormant.service_id = service.map(|service| service.id);
            if service
                .and_then(|service| self.ingress_of_members(service))
                .is_none()
            {
                self.leave_ingress(&mut dormant);
            }

            self.reservations.insert(dormant.id, dormant);
        }
    }

    pub(super) fn release_reservation(&mut self, id: TaskId) {
        if let Some(reserved) = self.reservations.remove(&id) {
            self.release_addresses_of(&reserved);
        }
    }

    /// Releases the reservations of a node or a network that is being removed.
    pub(super) fn release_reservations(&mut self, key: &Key) {
        let ids: Vec<TaskId> = self.reservations.find(key).map(|grant| grant.id).collect();
        for id in ids {
            self.release_reservation(id);
        }
    }

    /// Recalls the reservations that have an address which the request specifies.
    ///
    /// # Errors
    ///
    /// There is such a reservation. The request can succeed once its node has released it.
    pub(super) fn recall_requested(
        &mut self,
        network: NetworkId,
        wanted: &AttachRequest,
    ) -> Result<(), RequestError> {
        let mut conflicts = Vec::new();
        for reserved in self.reservations.find(&Key::Network(network)) {
            let interface = &reserved.interface;
            if let Some(addr) = interface
                .addresses
                .iter()
                .map(ipnet::IpNet::addr)
                .find(|addr| wanted.addresses.contains(addr))
            {
                conflicts.push((reserved.id, reserved.node_id, addr.to_string()));
            } else if wanted.mac == Some(interface.mac) {
                conflicts.push((reserved.id, reserved.node_id, interface.mac.to_string()));
            }
        }

        for (id, ..) in &conflicts {
            self.recall(*id);
        }

        let Some((_, node, addr)) = conflicts.first() else {
            return Ok(());
        };
        let node = self.node(*node).map_or("", Node::display_name);
        let text = format!(
            "the address {addr} is reserved by node {node}, which has been asked to release it; \
             if that node is gone for good, remove it from the swarm"
        );
        Err(RequestError::new(RequestErrorKind::Unavailable, text))
    }

    /// A full network is a temporary error while running nodes can still release reservations.
    pub(super) fn explain_shortage(&self, network: NetworkId, error: RequestError) -> RequestError {
        if error.kind != RequestErrorKind::ResourceExhausted || self.shortage(network, 0) == 0 {
            return error;
        }

        let reservations = self.reservations.find(&Key::Network(network));
        let holders = reservations.filter_map(|reservation| self.node(reservation.node_id));
        // Prefer naming a node that is running, because the caller then only has to wait.
        let Some(holder) = holders.max_by_key(|node| node.may_be_running()) else {
            return error;
        };

        let cause = &error.message;
        let node = holder.display_name();
        if holder.may_be_running() {
            let text = format!("{cause}; node {node} is releasing the addresses that it reserves");
            return RequestError::new(RequestErrorKind::Unavailable, text);
        }
        let text = format!("{cause}; node {node} is down and reserves some: start or remove it");
        RequestError::new(error.kind, text)
    }

    /// Recalls the oldest reservations of networks that are running out of addresses, so that tasks
    /// and new attachments rarely have to wait for one.
    pub(super) fn recall_where_addresses_are_scarce(
        &mut self,
        operation: &Operation,
        before: GrantsVersion,
    ) {
        if self.reservations.is_empty() {
            return;
        }

        let networks = self
            .networks_drawn_on(operation, before)
            .unwrap_or_else(|| self.networks.keys().copied().collect());

        let mut recalled = Vec::new();
        for network in &networks {
            let mut reservations = self.reservations.find(&Key::Network(*network)).peekable();
            if reservations.peek().is_none() {
                continue;
            }

            let shortage = self.shortage(*network, 0);
            if shortage == 0 {
                continue;
            }

            // A node that is down would not answer. Earlier recalls count towards the shortage, and
            // spares go last because there are few of them.
            let mut candidates: Vec<&AttachmentGrant> = reservations
                .filter(|reservation| {
                    self.node(reservation.node_id)
                        .is_some_and(Node::may_be_running)
                })
                .collect();
            candidates.sort_by_key(|candidate| {
                let is_recalled = candidate.reservation == Some(Reservation::Recalled);
                let is_spare = candidate.reservation == Some(Reservation::Spare);
                (!is_recalled, is_spare, candidate.meta.version)
            });
            recalled.extend(candidates.iter().take(shortage).map(|grant| grant.id));
        }

        for id in recalled {
            self.recall(id);
        }
    }

    /// The networks in which an operation may have taken addresses or added reservations. Returns `None` if that
    /// could be any.
    fn networks_drawn_on(
        &self,
        operation: &Operation,
        before: GrantsVersion,
    ) -> Option<BTreeSet<NetworkId>> {
        let allocates_only_for_grants = matches!(
            operation,
            Operation::UpdateAttachments { .. }
                | Operation::Reserve { .. }
                | Operation::ReportAttachments { .. }
                | Operation::CreateNetwork { .. }
                | Operation::RemoveNetwork { .. }
                | Operation::AckAddresses { .. }
        );
        if !allocates_only_for_grants || !self.has_reached(ClusterVersion::V0_4) {
            return None;
        }

        let mut networks = BTreeSet::new();
        for id in self.grants_changed_since(before)? {
            if let Some(grant) = self.grant(id) {
                networks.extend(grant.networks().map(|interface| interface.network_id));
            }
        }
        Some(networks)
    }

    fn recall(&mut self, id: TaskId) {
        // `get_mut` counts as a change of the table, which every session of the leader has to examine, so avoid
        // it if the reservation has been recalled already.
        let before = self
            .reservations
            .get(&id)
            .and_then(|grant| grant.reservation);
        if before != Some(Reservation::Recalled)
            && let Some(reserved) = self.reservations.get_mut(&id)
        {
            reserved.reservation = Some(Reservation::Recalled);
        }
    }

    /// How many addresses have to be released until a quarter of the network, within bounds, and
    /// `margin` more are free or about to become free.
    fn shortage(&self, network: NetworkId, margin: u128) -> usize {
        let usages = self.ipam.usage(&network_key(network));
        let (ipv4, ipv6): (Vec<&Usage>, Vec<&Usage>) = usages
            .iter()
            .partition(|usage| usage.subnet.addr().is_ipv4());

        // An attachment needs an address of each IP version, so the scarcer version decides.
        let mut shortage: u128 = 0;
        for subnets in [ipv4, ipv6].iter().filter(|subnets| !subnets.is_empty()) {
            let mut free: u128 = 0;
            let mut in_use: u128 = 0;
            for usage in subnets {
                free = free.saturating_add(usage.available.saturating_add(usage.quarantined));
                in_use = in_use.saturating_add(usage.in_use);
            }

            let wanted = (free.saturating_add(in_use) / 4).clamp(MIN_FREE, MAX_FREE) + margin;
            shortage = shortage.max(wanted.saturating_sub(free));
        }
        usize::try_from(shortage).unwrap_or(usize::MAX)
    }
}

/// The bounds of the number of addresses that reservations leave free in each network.
const MIN_FREE: u128 = 8;
const MAX_FREE: u128 = 64;
/// Spares need this many more free addresses, so that they are not recalled as soon as they exist.
const SPARE_MARGIN: u128 = 8;
/// Spares never displace the newest dormant grants of a network.
const PROTECTED_DORMANT: usize = 16;
/// If none of the last addresses is free, the allocator selects one.
const MAX_CANDIDATES: usize = 1024;
