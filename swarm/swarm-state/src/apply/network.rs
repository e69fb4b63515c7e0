//! Creates and removes networks, with their subnets, VNIs and keys.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use overlay_core::Vni;
use overlay_ipam::{
    Command as IpamCommand, IdPool, IpamError, Quarantine, Reply as IpamReply, Subnet,
    SubnetRequest,
};

use super::address::{free_hint, network_key};
use super::names::check_dns_name;
use super::{failed_precondition, invalid_argument, keys};
use crate::object::{KeyBytes, Meta, Network};
use crate::spec::VXLAN_ID_LIST;
use crate::spec::{IpamConfig, NetworkSpec, shutdown_delay};
use crate::table::Key;
use crate::{
    Change, NetworkId, NodeId, ObjectKind, ReplyValue, RequestError, RequestErrorKind, State,
    TaskId, Timestamp,
};

impl State {
    pub(super) fn create_network(
        &mut self,
        changes: &mut Vec<Change>,
        id: NetworkId,
        spec: &NetworkSpec,
        random: Option<&KeyBytes>,
    ) -> Result<ReplyValue, RequestError> {
        self.check_network(id, spec)?;
        if spec.is_of_engine() {
            return self.create_engine_network(changes, id, spec);
        }

        let (data_plane, cipher) = keys::data_plane_and_cipher(spec)?;
        let keys = cipher
            .map(|cipher| keys::new_keys(cipher, random, self.now))
            .transpose()?;

        // Do everything that can fail before changing the state. The subnets are only checked here, and the
        // VNIs come from a copy of the pool.
        let mut subnets = subnet_requests(spec)?;
        self.select_subnets(&mut subnets);
        if spec.ingress {
            check_ingress_subnets(&subnets)?;
        }

        let subnet_count = subnets.len();
        let command = IpamCommand::CreateNetwork {
            network: network_key(id),
            subnets,
        };
        let at = self.now.as_millis();
        self.ipam
            .check(at, &command)
            .map_err(|error| self.network_error(&error))?;
        let (vni_pool, vnis) = allocate_vnis(self.available_vnis(), spec, subnet_count)?;
        let [vni, ..] = *vnis else {
            return Err(vnis_exhausted(&vni_pool));
        };

        // A new ingress network needs an address for each node, which can still fail after the network
        // exists. Keep a copy of the whole state to roll back to.
        let backup = if spec.ingress {
            Some(self.clone())
        } else {
            None
        };

        let reply = self
            .ipam
            .apply(at, &command)
            .map_err(|error| self.network_error(&error))?;
        let subnets = match reply {
            IpamReply::Subnets(subnets) => subnets,
            IpamReply::Leases(_) | IpamReply::Done | _ => Vec::new(),
        };
        self.vnis = vni_pool;

        let mut warnings = corrections(&subnets);
        warnings.extend(self.hidden_routes(&subnets));
        warnings.extend(keys::encryption_warning(spec));
        let warning = warnings.join("; ");

        let spec = NetworkSpec {
            driver: "overlay".to_owned(),
            scope: "swarm".to_owned(),
            ..spec.clone()
        };
        changes.push(Change::created(ObjectKind::Network, id, &spec.name));
        let network = Network {
            id,
            meta: Meta::new(self.index, self.now, self.leader_clock),
            spec,
            vni,
            vnis,
            subnets,
            warning: warning.clone(),
            data_plane,
            keys,
        };
        self.networks.insert(id, network);

        if let Some(backup) = backup
            && let Err(error) = self.attach_all_nodes(id)
        {
            *self = backup;
            changes.clear();
            return Err(error);
        }

        // This may be a lost network that is created again, in which held nodes still use addresses.
        if self.nodes.values().any(|node| {
            node.status.is_returning && (node.may_be_running() || node.status.hold.is_some())
        }) {
            self.skip_ahead(id);
        }

        Ok(ReplyValue::Warning(warning))
    }

    pub(super) fn remove_network(
        &mut self,
        changes: &mut Vec<Change>,
        id: NetworkId,
    ) -> Result<ReplyValue, RequestError> {
        let Some(network) = self.networks.get(&id) else {
            return self.remove_engine_network(changes, id);
        };
        self.check_unused(network)?;
        let name = network.spec.name.clone();
        let vnis = network.vnis.clone();

        self.release_reservations(&Key::Network(id));

        // The VNIs get the same quarantine as the subnets. Until a node has deleted its VXLAN
        // device, it would receive the frames of the next network with this VNI.
        self.apply_to_ipam(&IpamCommand::DeleteNetwork {
            network: network_key(id),
        });
        let quarantine = Quarantine {
            free_at_ms: self.subnet_quarantine_end_ms(),
            release_seq: self.ipam.release_seq(),
        };
        for vni in &vnis {
            self.vnis.quarantine(vni.get(), quarantine);
        }

        // Record the detachments while the nodes still have their attachments.
        self.detach_network_from_all(id, &vnis);
        let nodes: Vec<NodeId> = self
            .nodes
            .find(&Key::Network(id))
            .map(|node| node.id)
            .collect();
        for node in nodes {
            self.nodes
                .update(&node, |node| node.attachments.remove(&id));
        }

        // Tasks that are still stopping do not prevent the removal, so take the network away from them.
        let tasks: Vec<TaskId> = self
            .tasks
            .find(&Key::Network(id))
            .map(|task| task.id)
            .collect();
        for task in tasks {
            self.tasks.update(&task, |task| {
                task.networks
                    .retain(|attachment| attachment.network_id != id)
            });
        }

        self.networks.remove(&id);
        changes.push(Change::removed(ObjectKind::Network, id, &name));
        Ok(ReplyValue::Done)
    }

    /// The longest shutdown delay plus grace period among the stopping tasks that removing this network would disconnect.
    /// Returns `None` if there are none on running nodes, or if the removal would be rejected anyway.
    pub fn grace_period_in(&self, network: NetworkId) -> Option<Duration> {
        let key = Key::Network(network);
        let tasks: Vec<_> = if let Some(overlay) = self.networks.get(&network) {
            self.check_unused(overlay).ok()?;
            self.tasks.find(&key).collect()
        } else if self.services.find(&key).next().is_none() {
            // The swarm gives tasks no address in the engine's networks, so the index does not have them.
            self.tasks
                .values()
                .filter(|task| {
                    task.spec
                        .networks
                        .iter()
                        .any(|wanted| wanted.target == network.as_str())
                })
                .collect()
        } else {
            return None;
        };

        let mut longest = None;
        for task in tasks {
            let node = task.node_id.and_then(|node| self.node(node));
            if !task.has_ended()
                && node.is_some_and(|node| node.may_be_running())
                && let Some(container) = &task.spec.container_spec
            {
                let labels = match self.service(task.service_id) {
                    Some(service) => Some(&service.spec.labels),
                    None => self
                        .removed_services
                        .get(&task.service_id)
                        .map(|kept| &kept.labels),
                };
                let delay = labels.map(shutdown_delay).unwrap_or_default();
                longest = longest.max(Some(delay + container.stop_grace_period().duration()));
            }
        }
        longest
    }

    fn check_network(&self, id: NetworkId, spec: &NetworkSpec) -> Result<(), RequestError> {
        check_dns_name(&spec.name)?;
        if self.networks.contains_key(&id)
            || self.networks.has_name(&spec.name)
            || self.engine_network(&spec.name).is_some()
        {
            let text = format!("network with name {} already exists", spec.name);
            return Err(RequestError::new(RequestErrorKind::AlreadyExists, text));
        }

        let is_of_engine = spec.is_of_engine() && spec.scope == "swarm" && !spec.ingress;
        if !matches!(spec.driver.as_str(), "" | "overlay") && !is_of_engine {
            return Err(invalid_argument(format!(
                "network driver {} is not available in a swarm: use overlay",
                spec.driver
            )));
        }
        if spec.ingress {
            self.check_ingress(spec)?;
        }

        Ok(())
    }

    fn check_ingress(&self, spec: &NetworkSpec) -> Result<(), RequestError> {
        // The routing mesh numbers nodes and tasks by the host part of their IPv4 address, which would be
        // ambiguous with two subnets.
        let ipv4_subnets = spec
            .subnets()
            .iter()
            .filter(|config| !config.subnet.contains(':'));
        if ipv4_subnets.count() > 1 {
            return Err(invalid_argument(
                "the ingress network has only one IPv4 subnet",
            ));
        }
        if spec.attachable {
            return Err(invalid_argument("ingress network cannot be attachable"));
        }
        if let Some(present) = self.ingress() {
            let text = format!("ingress network ({}) is already present", present.id);
            return Err(RequestError::rpc(RequestErrorKind::AlreadyExists, text));
        }

        Ok(())
    }

    fn check_unused(&self, network: &Network) -> Result<(), RequestError> {
        let id = network.id;
        if network.is_ingress()
            && let Some(user) = self.services.find(&Key::Published).next()
        {
            let text = format!(
                "ingress network cannot be removed because service {} depends on it",
                user.id
            );
            return Err(failed_precondition(text));
        }

        if let Some(service) = self.services.find(&Key::Network(id)).next() {
            let text = format!("network {id} is in use by service {}", service.id);
            return Err(failed_precondition(text));
        }

        // Tasks that are stopping do not count, so a network can be removed directly after its
        // services.
        if let Some(task) = self
            .tasks
            .find(&Key::Network(id))
            .find(|task| task.is_live())
        {
            let text = format!("network {id} is in use by task {}", task.id);
            return Err(failed_precondition(text));
        }

        if let Some(attachment) = self.attachments.find(&Key::Network(id)).next() {
            let node = self.node(attachment.node_id);
            let text = format!(
                "network {id} is in use by task {} (attachment {} on node {})",
                attachment.id,
                attachment.name,
                node.map_or("", |node| &node.description.hostname)
            );
            return Err(failed_precondition(text));
        }

        Ok(())
    }

    /// Attaches all nodes to a new ingress network. An error leaves some of them attached, so the caller must roll
    /// back.
    fn attach_all_nodes(&mut self, ingress: NetworkId) -> Result<(), RequestError> {
        let nodes: Vec<NodeId> = self.nodes.keys().copied().collect();
        for node in nodes {
            self.attach_node(node, &[ingress]).map_err(|error| {
                RequestError::new(RequestErrorKind::ResourceExhausted, error.to_string())
            })?;
        }
        Ok(())
    }

    /// A copy of the VNI pool in which expired quarantines have been lifted.
    pub(super) fn available_vnis(&self) -> IdPool {
        let mut vnis = self.vnis.clone();
        vnis.end_quarantines(&self.quarantine_clock());
        vnis
    }

    /// Converts an allocator error into Docker's message, with a hint on how to fix it.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other errors need no addition"
    )]
    pub(super) fn network_error(&self, error: &IpamError) -> RequestError {
        match error {
            IpamError::SubnetOverlap {
                requested,
                network,
                subnet,
                next_free,
            } => {
                let known = self.network_of(network);
                let name = known.map_or("this request", |known| known.spec.name.as_str());
                let hint = free_hint(*next_free);
                let text =
                    format!("{OVERLAP}: {requested} overlaps {subnet} of network {name}{hint}");
                RequestError::new(RequestErrorKind::PermissionDenied, text)
            }
            IpamError::RouteOverlap {
                requested,
                node,
                route,
                next_free,
            } => {
                let name = self.node_name(node);
                let hint = free_hint(*next_free);
                let text = format!(
                    "{OVERLAP}: {requested} overlaps {route}, which node {name} uses{hint}"
                );
                RequestError::new(RequestErrorKind::PermissionDenied, text)
            }
            IpamError::SpecialPurpose { prefix, purpose } => invalid_config(format!(
                "invalid subnet {prefix}: it contains {purpose} addresses"
            )),
            IpamError::PoolsExhausted { .. } => {
                let hint = self.route_over_pool().unwrap_or_default();
                let text = format!(
                    "all predefined address pools have been fully subnetted: {error}{hint}"
                );
                RequestError::new(RequestErrorKind::ResourceExhausted, text)
            }
            IpamError::GatewayOutside { gateway, subnet } => invalid_config(format!(
                "invalid gateway {gateway}: parent subnet {subnet} doesn't contain this address"
            )),
            IpamError::RangeOutside { range, subnet } => invalid_config(format!(
                "invalid ip-range {range}: parent subnet {subnet} doesn't contain ip-range"
            )),
            IpamError::AuxOutside { name, addr, subnet } => invalid_config(format!(
                "invalid auxiliary address {name}={addr}: parent subnet {subnet} doesn't contain this address"
            )),
            IpamError::InUse {
                addr,
                holder,
                next_free,
                ..
            } => {
                let hint = free_hint(*next_free);
                invalid_config(format!("{addr} is in use by {holder}{hint}"))
            }
            IpamError::AddressesExhausted { ip_version, .. } => {
                invalid_config(format!("no {ip_version} address is left for the gateway"))
            }
            _ => invalid_config(error),
        }
    }
}

/// The subnets of a specification, and a default subnet for each enabled IP version without one.
fn subnet_requests(spec: &NetworkSpec) -> Result<Vec<SubnetRequest>, RequestError> {
    let mut subnet_requests = Vec::new();
    for config in spec.subnets() {
        subnet_requests.push(subnet_request(config)?);
    }

    // The prefixes 0.0.0.0/0 and ::/0 ask the allocator for the next free subnet.
    let has_ipv4 = !subnet_requests.iter().all(is_ipv6);
    let has_ipv6 = subnet_requests.iter().any(is_ipv6);
    if !has_ipv4 && spec.enable_ipv4.unwrap_or(true) {
        subnet_requests.push(SubnetRequest::new(IpNet::V4(Ipv4Net::default())));
    }
    if !has_ipv6 && spec.enable_ipv6.unwrap_or(false) {
        subnet_requests.push(SubnetRequest::new(IpNet::V6(Ipv6Net::default())));
    }

    if subnet_requests.is_empty() {
        let text = "IPv4 or IPv6 must be enabled";
        return Err(RequestError::new(RequestErrorKind::InvalidArgument, text));
    }
    Ok(subnet_requests)
}

/// Checks that the ingress network has an IPv4 subnet no larger than a /8. The routing mesh numbers nodes and tasks by
/// the host part of their address, and has 24 bits for that.
pub(super) fn check_ingress_subnets(requests: &[SubnetRequest]) -> Result<(), RequestError> {
    if requests.iter().all(is_ipv6) {
        return Err(invalid_argument("the ingress network needs an IPv4 subnet"));
    }

    // A prefix length of 0 is not a real subnet. It marks a request that the pools could not satisfy, which
    // the allocator reports later.
    for subnet in requests.iter().filter_map(|request| request.subnet) {
        if subnet.addr().is_ipv4() && (1..8).contains(&subnet.prefix_len()) {
            return Err(invalid_argument(format!(
                "the ingress network cannot have the subnet {subnet}: the largest possible one is \
                 a /8"
            )));
        }
    }
    Ok(())
}

pub(super) fn is_ipv6(request: &SubnetRequest) -> bool {
    request.subnet.is_some_and(|subnet| subnet.addr().is_ipv6())
}

pub(super) fn subnet_request(config: &IpamConfig) -> Result<SubnetRequest, RequestError> {
    let subnet = parse_optional::<IpNet>(&config.subnet).map_err(|()| {
        let given = &config.subnet;
        RequestError::new(
            RequestErrorKind::Internal,
            format!("Invalid subnet {given} : invalid CIDR address: {given}"),
        )
    })?;
    let range = parse_optional::<IpNet>(&config.ip_range).map_err(|()| {
        invalid_config(format!(
            "invalid ip-range {}: invalid CIDR address",
            config.ip_range
        ))
    })?;
    let gateway = parse_optional::<IpAddr>(&config.gateway).map_err(|()| {
        invalid_config(format!(
            "invalid gateway {}: invalid address",
            config.gateway
        ))
    })?;

    if subnet.is_none() && (gateway.is_some() || range.is_some()) {
        return Err(invalid_config(
            "every ip-range or gateway must have a corresponding subnet",
        ));
    }

    let mut aux = BTreeMap::new();
    for (name, text) in &config.auxiliary_addresses {
        let addr = text
            .parse()
            .map_err(|_| invalid_config(format!("invalid auxiliary address {name}: {text}")))?;
        aux.insert(name.clone(), addr);
    }

    let mut request = SubnetRequest::default();
    request.subnet = subnet.or(Some(IpNet::V4(Ipv4Net::default())));
    request.range = range;
    request.gateway = gateway;
    request.aux = aux;
    Ok(request)
}

/// Parses an API field in which an empty string means that the value is absent.
fn parse_optional<T: std::str::FromStr>(text: &str) -> Result<Option<T>, ()> {
    if text.is_empty() {
        Ok(None)
    } else {
        text.parse().map(Some).map_err(|_| ())
    }
}

pub(super) fn invalid_config(text: impl fmt::Display) -> RequestError {
    RequestError::new(RequestErrorKind::InvalidArgument, format!("{CONFIG}{text}"))
}

/// Allocates one VNI per subnet: those of the option [`VXLAN_ID_LIST`], then the next free ones.
fn allocate_vnis(
    mut vni_pool: IdPool,
    spec: &NetworkSpec,
    count: usize,
) -> Result<(IdPool, Vec<Vni>), RequestError> {
    let list = spec.options.get(VXLAN_ID_LIST).map_or("", String::as_str);
    let requested = list
        .split(',')
        .map(str::trim)
        .filter(|text| !text.is_empty());

    let mut vnis = Vec::new();
    for text in requested.take(count) {
        let vni = text
            .parse()
            .ok()
            .and_then(|number| Vni::new(number).ok())
            .ok_or_else(|| invalid_config(format!("invalid VXLAN id {text}")))?;

        // The user asked for this VNI explicitly, and the quarantine only applies to automatic
        // selection.
        if vni_pool.is_quarantined(vni.get()) {
            vni_pool.release(vni.get());
        }
        vni_pool
            .claim(vni.get())
            .map_err(|error| invalid_config(format!("VXLAN id {error}")))?;
        vnis.push(vni);
    }

    while vnis.len() < count {
        let vni = vni_pool
            .allocate()
            .and_then(|number| Vni::new(number).ok())
            .ok_or_else(|| vnis_exhausted(&vni_pool))?;
        vnis.push(vni);
    }

    Ok((vni_pool, vnis))
}

/// The error for a pool whose VNIs are all in use or quarantined. It says when the first quarantine
/// expires.
pub(super) fn vnis_exhausted(vni_pool: &IdPool) -> RequestError {
    let quarantined = vni_pool.quarantined().count();
    let used = vni_pool
        .count()
        .saturating_sub(u64::try_from(quarantined).unwrap_or(u64::MAX));

    let first = vni_pool.quarantined().next();
    let free_at =
        first.and_then(|(_, quarantine)| Timestamp::from_unsigned_millis(quarantine.free_at_ms));
    let until = free_at.map(|at| format!(" until {at}")).unwrap_or_default();

    let text = format!("no VXLAN id is free ({used} in use, {quarantined} in quarantine{until})");
    RequestError::rpc(RequestErrorKind::ResourceExhausted, text)
}

/// A warning for each corrected subnet.
pub(super) fn corrections(subnets: &[Subnet]) -> Vec<String> {
    let mut corrections = Vec::new();
    for subnet in subnets {
        if let Some(given) = subnet.normalised_from {
            corrections.push(format!(
                "subnet {given} has host bits set: {} is used",
                subnet.net
            ));
        }
    }
    corrections
}

const OVERLAP: &str = "invalid pool request: Pool overlaps with other one on this address space";
const CONFIG: &str = "invalid network config:\n";
