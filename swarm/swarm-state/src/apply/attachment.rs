//! Creates and removes attachments. Each request is atomic.

use std::net::{IpAddr, Ipv4Addr};

use overlay_core::MacAddr;
use overlay_ipam::{AddressState, Command as IpamCommand, IpamError, Lease, Owner};

use super::address::{free_hint, network_attachment, network_key, request, task_owner};
use crate::object::{AttachmentGrant, AttachmentReport, Meta, Network};
use crate::spec::{NodeRole, NodeState};
use crate::state::FormerAttachment;
use crate::table::Key;
use crate::{
    AttachRequest, Change, NetworkId, NodeId, ObjectKind, ReplyValue, RequestError,
    RequestErrorKind, ServiceId, State, TaskId,
};

/// A request that has passed all checks except the allocation of its addresses.
struct Checked<'r> {
    request: &'r AttachRequest,
    node: NodeId,
    network: NetworkId,
    service: Option<ServiceId>,
    /// The ingress network, if the service publishes ports.
    ingress: Option<NetworkId>,
    dns_names: Vec<String>,
    replaced: Option<AttachmentGrant>,
}

impl State {
    pub(super) fn update_attachments(
        &mut self,
        changes: &mut Vec<Change>,
        node: NodeId,
        detach: &[TaskId],
        attach: &[AttachRequest],
    ) -> Result<ReplyValue, RequestError> {
        if !self.nodes.contains_key(&node) {
            return Err(super::not_found(ObjectKind::Node, node));
        }

        // Detach first, so that an owner who attaches again in the same command can reclaim its addresses.
        for &id in detach {
            if self.attachment_of(node, id).is_some() {
                self.detach(changes, id);
            } else if self.reservation_of(node, id).is_some() {
                self.release_reservation(id);
            }
        }

        let mut refused = Vec::new();
        for request in attach {
            if let Err(error) = self.attach(changes, node, request) {
                refused.push((request.id, error));
            }
        }

        // This comes last, so that replacing its only attachment doesn't take the node out of a
        // network.
        if self.detach_node(node) {
            self.push_node_change(changes, node);
        }
        Ok(ReplyValue::Refused(refused))
    }

    pub(super) fn report_attachments(
        &mut self,
        node: NodeId,
        reports: &[(TaskId, AttachmentReport)],
    ) -> ReplyValue {
        let mut ranges: usize = self
            .grants(&Key::Node(node))
            .map(|grant| grant.report.host_ports.len())
            .sum();

        for (id, report) in reports {
            let Some(grant) = self.attachment_of(node, *id) else {
                continue;
            };

            ranges -= grant.report.host_ports.len();
            let mut report = report.clone();
            report
                .host_ports
                .truncate(MAX_PORT_RANGES_PER_NODE.saturating_sub(ranges));
            ranges += report.host_ports.len();

            // Don't bump the version: the node relies on it to tell whether a grant has been
            // repurposed.
            self.attachments
                .update(id, |attachment| attachment.report = report);
        }
        ReplyValue::Done
    }

    /// Removes all attachments of a node that is removed.
    pub(super) fn detach_all_of(&mut self, changes: &mut Vec<Change>, node: NodeId) {
        let attachments = self.attachments.find(&Key::Node(node));
        let ids: Vec<TaskId> = attachments.map(|attachment| attachment.id).collect();
        for id in ids {
            self.detach(changes, id);
        }
        self.release_reservations(&Key::Node(node));
    }

    /// Reports that a node got or lost an address.
    pub(super) fn push_node_change(&self, changes: &mut Vec<Change>, node: NodeId) {
        let name = self
            .nodes
            .get(&node)
            .map_or("", |node| node.description.hostname.as_str());
        changes.push(Change::updated(ObjectKind::Node, node, name));
    }

    pub(super) fn detach(&mut self, changes: &mut Vec<Change>, id: TaskId) {
        let Some(attachment) = self.attachments.remove(&id) else {
            return;
        };

        self.release_addresses_of(&attachment);
        changes.push(Change::removed(ObjectKind::Task, id, &attachment.name));
    }

    pub(super) fn release_addresses_of(&mut self, attachment: &AttachmentGrant) {
        self.release_all(task_owner(attachment.id));

        // A spare has no owner that could ask for its addresses again.
        if !attachment.owner.is_empty() {
            let former = FormerAttachment::new(attachment, self.ipam.release_seq());
            self.former_attachments.insert(former);
        }
    }

    pub(super) fn attach(
        &mut self,
        changes: &mut Vec<Change>,
        node: NodeId,
        request: &AttachRequest,
    ) -> Result<(), RequestError> {
        // Nodes resend a request until their assignment confirms it, so a repeated one has to succeed.
        let id = request.id;
        let active = self.attachment_of(node, id);
        if active
            .is_some_and(|attachment| !request.is_running || request.is_confirmed_by(attachment))
        {
            return Ok(());
        }

        request.check()?;
        self.check_room_for_names(node, request)?;

        // The request reuses addresses that the node already holds. If the workload is already running on
        // them, record that even when the request is rejected, because they are in use either way.
        if let Some(grant) = active.or_else(|| self.reservation_of(node, id)).cloned() {
            let verdict = self.check_attach(node, request).map(drop);
            if verdict.is_ok() || request.is_running {
                self.activate(changes, grant, request)?;
            }
            return verdict;
        }

        // From here on, this is a new attachment that needs its own addresses.
        self.check_new_id(node, id)?;
        let checked = self.check_attach(node, request)?;
        self.check_outside_fixed_ranges(&request.addresses, None)?;
        self.recall_requested(checked.network, request)?;

        let leases = self
            .allocate_attachment(&checked)
            .map_err(|error| self.explain_shortage(checked.network, error))?;
        if self.store_attachments(node, &[checked.network], &leases) {
            self.push_node_change(changes, node);
        }

        let Some(mut interface) = network_attachment(id, checked.network, &leases) else {
            return Err(super::not_found(ObjectKind::Network, checked.network));
        };
        self.bind_mac(&mut interface, &format!("{node}/{}", request.owner));
        interface.mac = request.mac.unwrap_or(interface.mac);
        interface.aliases = checked.dns_names;

        if let Some(replaced) = checked.replaced {
            self.attachments.remove(&replaced.id);
            changes.push(Change::removed(
                ObjectKind::Task,
                replaced.id,
                &replaced.name,
            ));
        }

        let service = checked.service.and_then(|id| self.service(id));
        let attachment = AttachmentGrant {
            id,
            meta: Meta::new(self.index, self.now, self.leader_clock),
            node_id: node,
            owner: request.owner.clone(),
            name: request.name.clone(),
            requested_names: request.names().cloned().collect(),
            interface,
            service_name: service.map(|service| service.spec.name.clone()),
            service_id: checked.service,
            ingress: checked
                .ingress
                .and_then(|ingress| network_attachment(id, ingress, &leases)),
            report: AttachmentReport::default(),
            reservation: None,
            former_access: None,
        };
        self.attachments.insert(id, attachment);
        changes.push(Change::created(ObjectKind::Task, id, &request.name));
        Ok(())
    }

    pub(super) fn attachment_of(&self, node: NodeId, id: TaskId) -> Option<&AttachmentGrant> {
        self.attachments
            .get(&id)
            .filter(|attachment| attachment.node_id == node)
    }

    /// Checks that the node may have another attachment or reservation with this id.
    pub(super) fn check_new_id(&self, node: NodeId, id: TaskId) -> Result<(), RequestError> {
        if self.attachments.contains_key(&id)
            || self.reservations.contains_key(&id)
            || self.tasks.contains_key(&id)
        {
            let text = format!("the id {id} is in use");
            return Err(RequestError::new(RequestErrorKind::AlreadyExists, text));
        }
        if self.count_grants(&Key::Node(node)) >= MAX_ATTACHMENTS_PER_NODE {
            let text = format!("the node has {MAX_ATTACHMENTS_PER_NODE} attachments, the limit");
            return Err(RequestError::new(RequestErrorKind::ResourceExhausted, text));
        }
        Ok(())
    }

    /// Checks that the node's names stay within their limit, without those that the request replaces.
    fn check_room_for_names(
        &self,
        node: NodeId,
        request: &AttachRequest,
    ) -> Result<(), RequestError> {
        // An upper bound usually settles it, without a look at each of the node's attachments.
        let long_names = self
            .grants(&Key::LongNames(node))
            .flat_map(|grant| &grant.requested_names);
        let upper_bound = self.count_grants(&Key::Node(node)) * AttachmentGrant::USUAL_NAMES_SIZE
            + AttachmentGrant::size_of_names(long_names.chain(request.names()));
        if upper_bound <= MAX_NAMES_SIZE_PER_NODE {
            return Ok(());
        }

        let kept_names = self
            .grants(&Key::Node(node))
            .filter(|grant| grant.id != request.id && Some(grant.id) != request.replaces)
            .flat_map(|grant| &grant.requested_names);
        let names = kept_names.chain(request.names());

        if AttachmentGrant::size_of_names(names) > MAX_NAMES_SIZE_PER_NODE {
            let text = "the names and aliases of the node's attachments exceed 2 MiB, the limit";
            return Err(RequestError::new(RequestErrorKind::ResourceExhausted, text));
        }
        Ok(())
    }

    fn check_attach<'r>(
        &self,
        node: NodeId,
        request: &'r AttachRequest,
    ) -> Result<Checked<'r>, RequestError> {
        let network = self.network_to_attach(node, request)?;
        let service = match &request.service {
            Some(term) => Some(self.service_to_join(term, network)?),
            None => None,
        };
        let service_id = service.map(|service| service.id);
        let replaced = request.replaces.and_then(|id| self.attachment_of(node, id));

        Ok(Checked {
            request,
            node,
            network: network.id,
            service: service_id,
            ingress: service.and_then(|service| self.ingress_of_members(service)),
            dns_names: self.dns_names(request, network, service_id)?,
            replaced: replaced.cloned(),
        })
    }

    /// The host of a manager may enter any network, because a manager could also run a task there.
    pub(crate) fn network_to_attach(
        &self,
        node: NodeId,
        request: &AttachRequest,
    ) -> Result<&Network, RequestError> {
        // Only one rejection can be overridden: that of a host asking for a network that is not attachable.
        let refusal = match self.attachable_network(&request.network) {
            Err(error)
                if error.kind == RequestErrorKind::PermissionDenied && request.is_for_host() =>
            {
                error
            }
            found => return found,
        };

        let network = self.find_network(&request.network)?;
        if network.is_ingress() {
            let text = "the ingress network cannot be exposed; use its published ports";
            return Err(RequestError::new(refusal.kind, text));
        }

        if self
            .node(node)
            .is_none_or(|node| node.role != NodeRole::Manager)
        {
            let name = &network.spec.name;
            let problem =
                format!("only a manager can expose network {name}, because it is not attachable");
            return Err(
                RequestError::new(refusal.kind, &problem).for_docker(format!(
                    "{problem}; use a manager, or a network that was created with --attachable"
                )),
            );
        }
        Ok(network)
    }

    /// Allocates the addresses of the attachment and of its node, and releases those of the
    /// replaced attachment. After an error the allocator is unchanged.
    fn allocate_attachment(&mut self, checked: &Checked<'_>) -> Result<Vec<Lease>, RequestError> {
        let owner = &checked.request.owner;
        let mut former = self
            .former_attachments
            .find(checked.node, checked.network, owner)
            .cloned();

        // Cloning the allocator is only needed when we change it before the last fallible step.
        let has_several_steps = former.is_some() || checked.replaced.is_some();
        let ipam_before = has_several_steps.then(|| self.ipam.clone());

        if let Some(replaced) = &checked.replaced {
            self.release_all(task_owner(replaced.id));
            let released = FormerAttachment::new(replaced, self.ipam.release_seq());
            if released.is_of(checked.node, checked.network, owner) {
                former = Some(released);
            }
        }

        let mut addresses = checked.request.addresses.clone();
        if let Some(former) = former {
            self.reclaim(checked.network, &former, &mut addresses);
        }

        let leases = self
            .check_mac(checked, &addresses)
            .and_then(|()| self.acquire_for(checked, addresses));
        if leases.is_err()
            && let Some(ipam) = ipam_before
        {
            self.ipam = ipam;
        }
        leases
    }

    /// Requests the owner's previous addresses if they have not been reassigned. Their quarantine can
    /// be cut short, because any stale entries on other nodes still point to this node.
    fn reclaim(&mut self, network: NetworkId, former: &FormerAttachment, wanted: &mut Vec<IpAddr>) {
        let key = network_key(network);
        for &addr in &former.addresses {
            // An explicit request for another address of this IP version takes precedence.
            let of_same_version = wanted
                .iter()
                .find(|wanted| wanted.is_ipv4() == addr.is_ipv4());
            if of_same_version.is_some_and(|requested| *requested != addr) {
                continue;
            }
            let is_requested = of_same_version.is_some();

            self.apply_to_ipam(&IpamCommand::EndQuarantine {
                network: key.clone(),
                addr,
                release_seq: former.release_seq,
            });

            // `EndQuarantine` has no effect if the address has had another owner since, so check what became
            // of it.
            let state = self.ipam.explain(addr).state;
            let is_free = matches!(state, AddressState::Free { network, .. } if network == key);
            let is_reserved = self.check_outside_fixed_ranges(&[addr], None).is_err();
            if is_free && !is_requested && !is_reserved {
                wanted.push(addr);
            }
        }
    }

    /// Rejects a requested MAC address that another endpoint has, or would be given by default.
    fn check_mac(&self, checked: &Checked<'_>, addresses: &[IpAddr]) -> Result<(), RequestError> {
        let (Some(mac), Some(network)) = (checked.request.mac, self.network(checked.network))
        else {
            return Ok(());
        };
        let name = &network.spec.name;

        if let Some(addr) = addr_with_mac(network, mac)
            && !addresses.contains(&addr)
        {
            let text = format!(
                "the MAC address {mac} belongs to the address {addr} of network {name}; \
                 request that address too, or use another MAC address"
            );
            return Err(RequestError::new(RequestErrorKind::InvalidArgument, text));
        }

        let key = Key::Network(network.id);
        let replaced = checked.replaced.as_ref().map(|attachment| attachment.id);
        match self
            .attachments
            .find(&key)
            .find(|attachment| attachment.interface.mac == mac && Some(attachment.id) != replaced)
        {
            Some(other) => {
                let subject = format!("the MAC address {mac} in network {name}");
                Err(self.in_use(&subject, &other.name, other.node_id, ""))
            }
            None => Ok(()),
        }
    }

    /// One batch for the attachment and its node, so that both get addresses or neither does.
    fn acquire_for(
        &mut self,
        checked: &Checked<'_>,
        addrs: Vec<IpAddr>,
    ) -> Result<Vec<Lease>, RequestError> {
        let owner = task_owner(checked.request.id);
        let mut requests = vec![request(checked.network, &owner).with_addrs(addrs)];
        requests.extend(checked.ingress.map(|ingress| request(ingress, &owner)));
        requests.extend(self.node_requests(checked.node, &[checked.network]));

        self.acquire(requests).map_err(|error| {
            if let Some(error) = self.in_use_by_workload(&error) {
                return error;
            }

            // During an upgrade it is the leader that grows a network, so the node has to try again.
            let kind = match self.growth_for(&error) {
                Some(_) => RequestErrorKind::Unavailable,
                None => kind_of(&error),
            };
            RequestError::new(kind, self.describe(&error))
        })
    }

    /// `None` unless the error is about the address of an attachment, or of a task that has a node.
    fn in_use_by_workload(&self, error: &IpamError) -> Option<RequestError> {
        let IpamError::InUse {
            addr,
            network,
            holder: Owner::Task(key),
            next_free,
            ..
        } = error
        else {
            return None;
        };

        let id: TaskId = key.to_string().parse().ok()?;
        let (holder, node) = match self.attachments.get(&id) {
            Some(attachment) => (attachment.name.clone(), attachment.node_id),
            None => (format!("task {id}"), self.tasks.get(&id)?.node_id?),
        };
        let subject = format!("{addr} in network {}", self.network_of(network)?.spec.name);
        Some(self.in_use(&subject, &holder, node, &free_hint(*next_free)))
    }

    /// The error for an address that a workload holds. Only the caller gets this text and no object stores it, so
    /// managers of different versions may word it differently.
    fn in_use(&self, subject: &str, holder: &str, node: NodeId, hint: &str) -> RequestError {
        let kind = RequestErrorKind::AlreadyExists;
        let Some(node) = self.node(node) else {
            return RequestError::new(kind, format!("{subject} is in use by {holder}{hint}"));
        };

        // The command has the ID, because a node chooses its own name.
        let (name, id) = (node.display_name(), node.id);
        let text = format!("{subject} is in use by {holder} on node {name}");
        if node.status.state != NodeState::Down {
            return RequestError::new(kind, format!("{text}{hint}"));
        }

        let text = format!("{text}, which is down{hint}. Bring the node back");
        RequestError::new(
            kind,
            format!("{text}. If it is gone for good, remove node {id}"),
        )
        .for_docker(format!(
            "{text}. If it is gone for good, run \"docker node rm {id}\""
        ))
    }
}

/// The address of the network whose endpoint gets this MAC address by default.
fn addr_with_mac(network: &Network, mac: MacAddr) -> Option<IpAddr> {
    let [0x02, 0x42, a, b, c, d] = mac.octets() else {
        return None;
    };

    let has_ipv4 = network
        .subnets
        .iter()
        .any(|subnet| subnet.net.addr().is_ipv4());
    network.subnets.iter().find_map(|subnet| {
        let addr = match subnet.net.network() {
            IpAddr::V4(_) => IpAddr::from(Ipv4Addr::new(a, b, c, d)),
            // A MAC address is derived from the IPv6 address only if the network has no IPv4 subnet.
            IpAddr::V6(_) if has_ipv4 => return None,
            IpAddr::V6(prefix) => {
                let last_bits = u128::from(u32::from_be_bytes([a, b, c, d]));
                IpAddr::V6(((prefix.to_bits() >> 32 << 32) | last_bits).into())
            }
        };
        subnet.net.contains(&addr).then_some(addr)
    })
}

/// A quarantine usually ends within seconds, so the node tries such a request again.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the others concern the requested address"
)]
const fn kind_of(error: &IpamError) -> RequestErrorKind {
    match error {
        IpamError::Quarantined { .. }
        | IpamError::AddressesExhausted {
            free_at_ms: Some(_),
            ..
        } => RequestErrorKind::Unavailable,
        IpamError::AddressesExhausted { .. } => RequestErrorKind::ResourceExhausted,
        IpamError::InUse { .. } => RequestErrorKind::AlreadyExists,
        _ => RequestErrorKind::InvalidArgument,
    }
}

/// An IPv6 subnet would let one node fill the memory of all others.
const MAX_ATTACHMENTS_PER_NODE: usize = 4096;
/// Each name is stored twice, and sent to all nodes of its network. This is enough for seven names of 40 bytes on
/// each of the node's attachments, or for 500 proxies with 64 aliases.
const MAX_NAMES_SIZE_PER_NODE: usize = 2 << 20;
/// Four separate ranges of host ports for each of the node's attachments.
const MAX_PORT_RANGES_PER_NODE: usize = 4 * MAX_ATTACHMENTS_PER_NODE;
