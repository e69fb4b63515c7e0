//! Creates and removes networks, with their subnets, VNIs and keys.

use std::fmt;
use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use overlay_core::Vni;
use overlay_ipam::{
    Command as IpamCommand, IdPool, IpamError, Quarantine, Reply as IpamReply, Subnet,
    SubnetRequest,
};

use super::address::{ingress_network, network_id, network_key};
use super::names::check_dns_name;
use super::{change, invalid_argument, keys, not_found};
use crate::object::{KeyBytes, Meta, Network, VXLAN_ID_LIST};
use crate::spec::{IpamConfig, NetworkSpec};
use crate::table::Key;
use crate::{
    Change, ChangeEvent, NetworkId, NodeId, ObjectKind, ReplyValue, RequestError, RequestErrorKind,
    State, TaskId, Timestamp,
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
        let (data_plane, cipher) = keys::data_plane_and_cipher(spec)?;
        let keys = cipher
            .map(|cipher| keys::new_keys(cipher, random, self.now))
            .transpose()?;
        let subnets = subnet_requests(spec)?;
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
        let before = spec.ingress.then(|| self.clone());
        let reply = self
            .ipam
            .apply(at, &command)
            .map_err(|error| self.network_error(&error))?;
        let subnets = match reply {
            IpamReply::Subnets(subnets) => subnets,
            IpamReply::Leases(_) | IpamReply::Done => Vec::new(),
        };
        self.vnis = vni_pool;
        let warnings = corrections(&subnets)
            .into_iter()
            .chain(keys::encryption_warning(spec));
        let warning = warnings.collect::<Vec<_>>().join("; ");
        let spec = NetworkSpec {
            driver: "overlay".to_owned(),
            scope: "swarm".to_owned(),
            ..spec.clone()
        };
        let meta = Meta::new(self.index, self.now);
        changes.push(change(
            ObjectKind::Network,
            id,
            &spec.name,
            ChangeEvent::Created,
        ));
        let network = Network {
            id,
            meta,
            spec,
            vni,
            vnis,
            subnets,
            warning: warning.clone(),
            data_plane,
            keys,
        };
        self.networks.insert(id, network);
        if let Some(before) = before
            && let Err(rejection) = self.attach_all_nodes(id)
        {
            *self = before;
            changes.clear();
            return Err(rejection);
        }
        Ok(ReplyValue::Warning(warning))
    }

    pub(super) fn remove_network(
        &mut self,
        changes: &mut Vec<Change>,
        id: NetworkId,
    ) -> Result<ReplyValue, RequestError> {
        let network = self
            .networks
            .get(&id)
            .ok_or_else(|| not_found(ObjectKind::Network, id))?;
        self.check_unused(network)?;
        let (name, vnis) = (network.spec.name.clone(), network.vnis.clone());
        let command = IpamCommand::DeleteNetwork {
            network: network_key(id),
        };
        let _ = self.ipam.apply(self.now.as_millis(), &command); // fails only if the allocator does not have the network
        let quarantine = Quarantine {
            free_at_ms: self
                .quarantine_clock()
                .now_ms
                .saturating_add(self.ipam.config().quarantine.subnet_ms),
            release_seq: self.ipam.release_seq(),
        };
        for vni in &vnis {
            self.vnis.quarantine(vni.get(), quarantine);
        }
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
        changes.push(change(ObjectKind::Network, id, &name, ChangeEvent::Removed));
        Ok(ReplyValue::Done)
    }

    fn check_network(&self, id: NetworkId, spec: &NetworkSpec) -> Result<(), RequestError> {
        check_dns_name(&spec.name)?;
        if self.networks.contains_key(&id) || self.networks.has_name(&spec.name) {
            let text = format!("network with name {} already exists", spec.name);
            return Err(RequestError::new(RequestErrorKind::AlreadyExists, text));
        }
        if !matches!(spec.driver.as_str(), "" | "overlay") {
            return Err(invalid_argument(format!(
                "network driver {} is not available in a swarm: use overlay",
                spec.driver
            )));
        }
        if spec.ingress {
            let ipv4 = spec
                .subnets()
                .iter()
                .filter(|config| !config.subnet.contains(':'));
            if ipv4.count() > 1 {
                return Err(invalid_argument(
                    "the ingress network has only one IPv4 subnet",
                ));
            }
            if spec.attachable {
                return Err(invalid_argument("ingress network cannot be attachable"));
            }
            if let Some(present) = ingress_network(self) {
                let text = format!("ingress network ({}) is already present", present.id);
                return Err(RequestError::rpc(RequestErrorKind::AlreadyExists, text));
            }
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
            return Err(in_use(text));
        }
        if let Some(service) = self.services.find(&Key::Network(id)).next() {
            return Err(in_use(format!(
                "network {id} is in use by service {}",
                service.id
            )));
        }
        let mut tasks = self.tasks.find(&Key::Network(id));
        if let Some(task) = tasks.find(|task| task.should_run() && !task.has_ended()) {
            return Err(in_use(format!(
                "network {id} is in use by task {}",
                task.id
            )));
        }
        if let Some(container) = self.containers.find(&Key::Network(id)).next() {
            return Err(in_use(format!(
                "network {id} is in use by task {}",
                container.id
            )));
        }
        Ok(())
    }

    /// Attaches all nodes to a new ingress network. After an error, some are attached.
    fn attach_all_nodes(&mut self, ingress: NetworkId) -> Result<(), RequestError> {
        let nodes: Vec<NodeId> = self.nodes.keys().copied().collect();
        for node in nodes {
            self.attach_node(node, &[ingress]).map_err(|denied| {
                RequestError::new(RequestErrorKind::ResourceExhausted, denied.to_string())
            })?;
        }
        Ok(())
    }

    /// The VNI pool at the present time: quarantines that are over have ended.
    pub(super) fn available_vnis(&self) -> IdPool {
        let mut vnis = self.vnis.clone();
        vnis.end_quarantines(&self.quarantine_clock());
        vnis
    }

    /// The allocator's error with Docker's text, and a remedy.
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
                let known = network_id(network).and_then(|id| self.networks.get(&id));
                let name = known.map_or("this request", |known| known.spec.name.as_str());
                let hint = next_free
                    .map(|free| format!("; {free} is free"))
                    .unwrap_or_default();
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
                let hint = next_free
                    .map(|free| format!("; {free} is free"))
                    .unwrap_or_default();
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
            IpamError::GatewayOutside { gateway, subnet } => RequestError::new(
                RequestErrorKind::InvalidArgument,
                format!(
                    "{CONFIG}invalid gateway {gateway}: parent subnet {subnet} doesn't contain this address"
                ),
            ),
            IpamError::RangeOutside { range, subnet } => RequestError::new(
                RequestErrorKind::InvalidArgument,
                format!(
                    "{CONFIG}invalid ip-range {range}: parent subnet {subnet} doesn't contain ip-range"
                ),
            ),
            IpamError::AuxOutside { name, addr, subnet } => RequestError::new(
                RequestErrorKind::InvalidArgument,
                format!(
                    "{CONFIG}invalid auxiliary address {name}={addr}: parent subnet {subnet} doesn't contain this address"
                ),
            ),
            IpamError::InUse {
                addr,
                holder,
                next_free,
                ..
            } => {
                let hint = next_free
                    .map(|free| format!("; {free} is free"))
                    .unwrap_or_default();
                let text = format!("{CONFIG}{addr} is in use by {holder}{hint}");
                RequestError::new(RequestErrorKind::InvalidArgument, text)
            }
            IpamError::AddressesExhausted { ip_version, .. } => {
                let text = format!("{CONFIG}no {ip_version} address is left for the gateway");
                RequestError::new(RequestErrorKind::InvalidArgument, text)
            }
            _ => RequestError::new(
                RequestErrorKind::InvalidArgument,
                format!("{CONFIG}{error}"),
            ),
        }
    }
}

/// The subnets of a specification, and a default subnet for each enabled IP version without one.
fn subnet_requests(spec: &NetworkSpec) -> Result<Vec<SubnetRequest>, RequestError> {
    let mut subnet_requests = Vec::new();
    for config in spec.subnets() {
        subnet_requests.push(subnet_request(config)?);
    }
    let has_ipv6 = subnet_requests.iter().any(is_ipv6);
    if subnet_requests.iter().all(is_ipv6) && spec.enable_ipv4.unwrap_or(true) {
        subnet_requests.push(SubnetRequest {
            subnet: Some(IpNet::V4(Ipv4Net::default())),
            ..SubnetRequest::default()
        });
    }
    if !has_ipv6 && spec.enable_ipv6.unwrap_or(false) {
        subnet_requests.push(SubnetRequest {
            subnet: Some(IpNet::V6(Ipv6Net::default())),
            ..SubnetRequest::default()
        });
    }
    if subnet_requests.is_empty() {
        let text = "IPv4 or IPv6 must be enabled";
        return Err(RequestError::new(RequestErrorKind::InvalidArgument, text));
    }
    Ok(subnet_requests)
}

fn is_ipv6(request: &SubnetRequest) -> bool {
    request.subnet.is_some_and(|subnet| subnet.addr().is_ipv6())
}

pub(super) fn subnet_request(config: &IpamConfig) -> Result<SubnetRequest, RequestError> {
    let subnet = optional::<IpNet>(&config.subnet).map_err(|()| {
        let given = &config.subnet;
        RequestError::new(
            RequestErrorKind::Internal,
            format!("Invalid subnet {given} : invalid CIDR address: {given}"),
        )
    })?;
    let range = optional::<IpNet>(&config.ip_range).map_err(|()| {
        invalid_config(format!(
            "invalid ip-range {}: invalid CIDR address",
            config.ip_range
        ))
    })?;
    let gateway = optional::<IpAddr>(&config.gateway).map_err(|()| {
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
    let mut aux = std::collections::BTreeMap::new();
    for (name, text) in &config.auxiliary_addresses {
        let addr = text
            .parse()
            .map_err(|_| invalid_config(format!("invalid auxiliary address {name}: {text}")))?;
        aux.insert(name.clone(), addr);
    }
    Ok(SubnetRequest {
        subnet: subnet.or(Some(IpNet::V4(Ipv4Net::default()))),
        range,
        gateway,
        aux,
    })
}

fn optional<T: std::str::FromStr>(text: &str) -> Result<Option<T>, ()> {
    if text.is_empty() {
        Ok(None)
    } else {
        text.parse().map(Some).map_err(|_| ())
    }
}

pub(super) fn invalid_config(text: impl fmt::Display) -> RequestError {
    RequestError::new(RequestErrorKind::InvalidArgument, format!("{CONFIG}{text}"))
}

fn in_use(text: String) -> RequestError {
    RequestError::rpc(RequestErrorKind::FailedPrecondition, text)
}

/// Allocates one VNI per subnet: those of the option [`VXLAN_ID_LIST`], then the next free ones.
fn allocate_vnis(
    mut vni_pool: IdPool,
    spec: &NetworkSpec,
    count: usize,
) -> Result<(IdPool, Vec<Vni>), RequestError> {
    let wanted = spec.options.get(VXLAN_ID_LIST).map_or("", String::as_str);
    let mut vnis = Vec::new();
    for text in wanted
        .split(',')
        .map(str::trim)
        .filter(|text| !text.is_empty())
        .take(count)
    {
        let vni = text.parse().ok().and_then(|number| Vni::new(number).ok());
        let vni = vni.ok_or_else(|| invalid_config(format!("invalid VXLAN id {text}")))?;
        if vni_pool.is_quarantined(vni.get()) {
            vni_pool.release(vni.get()); // the user has requested this VNI
        }
        vni_pool
            .claim(vni.get())
            .map_err(|error| invalid_config(format!("VXLAN id {error}")))?;
        vnis.push(vni);
    }
    while vnis.len() < count {
        let vni = vni_pool.allocate().and_then(|number| Vni::new(number).ok());
        let vni = vni.ok_or_else(|| vnis_exhausted(&vni_pool))?;
        vnis.push(vni);
    }
    Ok((vni_pool, vnis))
}

/// All VNIs are in use or in quarantine. Those in quarantine are not assigned before its end, which
/// the error names.
pub(super) fn vnis_exhausted(vni_pool: &IdPool) -> RequestError {
    let quarantined = vni_pool.quarantined().count();
    let used = vni_pool
        .count()
        .saturating_sub(u64::try_from(quarantined).unwrap_or(u64::MAX));
    let first = vni_pool.quarantined().next();
    let free_at = first.and_then(|(_, quarantine)| i64::try_from(quarantine.free_at_ms).ok());
    let until = free_at
        .map(|at| format!(" until {}", Timestamp::from_millis(at)))
        .unwrap_or_default();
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
