//! Adds addresses to a network that is in use.

use std::slice;

use ipnet::IpNet;
use overlay_core::Vni;
use overlay_ipam::{Command as IpamCommand, IpVersion, IpamError, Reply as IpamReply, Subnet};

use super::address::network_key;
use super::network::{
    check_ingress_subnets, corrections, invalid_config, is_ipv6, subnet_request, vnis_exhausted,
};
use super::not_found;
use crate::object::Network;
use crate::spec::IpamConfig;
use crate::{Change, NetworkId, ObjectKind, Operation, ReplyValue, RequestError, State};

impl State {
    /// A subnet that contains one of the network's subnets replaces it: no address changes, only
    /// the prefix length. Any other subnet is added, except to the ingress network, where nodes and
    /// tasks are numbered by their host part.
    pub(super) fn grow_network(
        &mut self,
        changes: &mut Vec<Change>,
        id: NetworkId,
        config: &IpamConfig,
    ) -> Result<ReplyValue, RequestError> {
        let network = self
            .networks
            .get(&id)
            .ok_or_else(|| not_found(ObjectKind::Network, id))?;
        if config.subnet.is_empty() {
            return Err(invalid_config(
                "no subnet is given: name a larger or an additional one",
            ));
        }

        let before = network.subnets.clone();
        let mut subnet = subnet_request(config)?;
        if network.is_ingress() && adds_ipv4_subnet(subnet.subnet, &before) {
            return Err(invalid_config(
                "the ingress network has only one IPv4 subnet: name a larger one that contains it",
            ));
        }
        if network.is_ingress() && !is_ipv6(&subnet) {
            check_ingress_subnets(slice::from_ref(&subnet))?;
        }
        self.select_subnets(slice::from_mut(&mut subnet));

        // An additional subnet needs a VNI. Take it from a copy of the pool before the allocator
        // changes, so that no step can fail afterwards.
        let mut vnis = self.available_vnis();
        let vni = vnis
            .allocate()
            .and_then(|number| Vni::new(number).ok())
            .ok_or_else(|| vnis_exhausted(&vnis))?;

        let command = IpamCommand::GrowNetwork {
            network: network_key(id),
            subnet,
        };
        let reply = self.ipam.apply(self.now.as_millis(), &command);
        let subnets = match reply.map_err(|error| self.network_error(&error))? {
            IpamReply::Subnets(subnets) => subnets,
            IpamReply::Leases(_) | IpamReply::Done | _ => Vec::new(),
        };

        // The allocator has accepted the request without changing anything, so there is nothing to record.
        if subnets == before {
            return Ok(ReplyValue::Done);
        }

        let is_added = subnets.len() > before.len();
        if is_added {
            self.vnis = vnis;
        }
        if let Some(network) = self.networks.get_mut(&id) {
            replace_subnets(network, &subnets, config);
            if is_added {
                network.vnis.push(vni);
            }
            network.meta.update(self.index, self.now, self.leader_clock);
            changes.push(Change::updated(ObjectKind::Network, id, &network.spec.name));
        }
        self.set_prefix_lengths(id, &subnets);

        let changed: Vec<Subnet> = subnets
            .into_iter()
            .filter(|subnet| !before.contains(subnet))
            .collect();
        let mut warnings = corrections(&changed);
        warnings.extend(self.hidden_routes(&changed));
        Ok(ReplyValue::Warning(warnings.join("; ")))
    }

    /// Returns an operation that grows an automatic network which is full, before anybody needs the room.
    pub(crate) fn next_growth(&self) -> Option<Operation> {
        self.networks.values().find_map(|network| {
            if !self.is_crowded(network) {
                return None;
            }
            Some(Operation::GrowNetwork {
                id: network.id,
                subnet: Box::new(self.growth_of(network)?),
            })
        })
    }

    fn is_crowded(&self, network: &Network) -> bool {
        // The ingress network has an address for each node, and cannot get a second subnet. It has to
        // grow early, before another network takes the addresses next to it.
        let share = if network.is_ingress() { 4 } else { 1 };

        let usages = self.ipam.usage(&network_key(network.id));
        usages
            .iter()
            .filter(|usage| usage.subnet.addr().is_ipv4())
            .all(|usage| (usage.in_use + 1) * share + usage.reserved > usage.capacity)
    }

    /// The network that has caused this error, and how it can grow to remove the cause.
    pub(super) fn growth_for(&self, error: &IpamError) -> Option<(NetworkId, IpamConfig)> {
        let IpamError::AddressesExhausted {
            network,
            ip_version: IpVersion::V4,
            ..
        } = error
        else {
            return None;
        };

        let network = self.network_of(network)?;
        Some((network.id, self.growth_of(network)?))
    }

    /// The request that gives a network more IPv4 addresses. `None` if the user has chosen its subnet, or if the
    /// pools have no room.
    fn growth_of(&self, network: &Network) -> Option<IpamConfig> {
        let configs = network.spec.subnets();
        if configs
            .iter()
            .any(|config| !config.subnet.is_empty() && !config.subnet.contains(':'))
        {
            return None;
        }

        let subnets = network.subnets.iter().map(|subnet| subnet.net);
        let subnets: Vec<IpNet> = subnets.filter(|net| net.addr().is_ipv4()).collect();

        // Any further subnet may be one that the user has added, so only a sole one is doubled.
        if let [subnet] = *subnets
            && subnet.prefix_len() > MIN_PREFIX_LEN
            && let Some(doubled) = subnet.supernet()
            && self.is_free_around(doubled)
        {
            return Some(doubling(network, subnet, doubled));
        }
        if network.is_ingress() || subnets.is_empty() {
            return None;
        }

        // Each subnet costs every workload a route, so we add one that is as large as the others together.
        let size: u64 = subnets.iter().map(|net| 1 << (32 - net.prefix_len())).sum();
        let prefix_len = u8::try_from(32_u32.saturating_sub(size.ilog2())).ok()?;
        let added = self.additional_subnet(prefix_len.max(MIN_PREFIX_LEN))?;
        Some(IpamConfig {
            subnet: added.to_string(),
            ..IpamConfig::default()
        })
    }

    /// Whether a doubled subnet is inside a pool, and neither a host nor another network uses it.
    fn is_free_around(&self, doubled: IpNet) -> bool {
        // The only overlapping subnet must be the one that is being doubled.
        self.ipam.overlapping_subnets(doubled).count() == 1
            && self
                .ipam
                .config()
                .pools
                .iter()
                .any(|pool| pool.base.contains(&doubled))
            && !self
                .host_networks
                .values()
                .flat_map(|host| &host.routed)
                .any(|net| overlaps(net, &doubled))
            && !self
                .ipam
                .exclusions()
                .flat_map(|(_, nets)| nets)
                .any(|net| overlaps(net, &doubled))
    }

    /// Sets the prefix length of all addresses in the network to that of their subnet.
    fn set_prefix_lengths(&mut self, id: NetworkId, subnets: &[Subnet]) {
        for node in self.nodes.values_mut() {
            for address in node.attachments.get_mut(&id).into_iter().flatten() {
                set_prefix_length(address, subnets);
            }
        }

        let tasks = self.tasks.values_mut().flat_map(|task| &mut task.networks);
        let attachments = self
            .attachments
            .values_mut()
            .chain(self.reservations.values_mut())
            .flat_map(|attachment| {
                std::iter::once(&mut attachment.interface).chain(&mut attachment.ingress)
            });
        for attachment in tasks.chain(attachments) {
            if attachment.network_id == id {
                for address in &mut attachment.addresses {
                    set_prefix_length(address, subnets);
                }
            }
        }

        for service in self.services.values_mut() {
            for vip in &mut service.endpoint.virtual_ips {
                if vip.network == id {
                    set_prefix_length(&mut vip.addr, subnets);
                }
            }
        }
    }
}

/// The request that replaces `subnet` with `doubled`.
fn doubling(network: &Network, subnet: IpNet, doubled: IpNet) -> IpamConfig {
    let mut config = IpamConfig {
        subnet: doubled.to_string(),
        ..IpamConfig::default()
    };

    // The guest of a VM keeps its prefix length, so it could not reach a workload at the former broadcast or network
    // address. One of those is about to become an ordinary address.
    if network.spec.attachable {
        let addr = if subnet.network() == doubled.network() {
            subnet.broadcast()
        } else {
            subnet.network()
        };
        let name = format!("edge-of-{subnet}");
        config.auxiliary_addresses.insert(name, addr.to_string());
    }
    config
}

fn overlaps(a: &IpNet, b: &IpNet) -> bool {
    a.contains(b) || b.contains(a)
}

/// Whether the request is for an IPv4 subnet that enlarges none of the `present` ones.
fn adds_ipv4_subnet(requested: Option<IpNet>, present: &[Subnet]) -> bool {
    let Some(requested @ IpNet::V4(_)) = requested else {
        return false;
    };

    let asks_for_next_free = requested.addr().is_unspecified();
    asks_for_next_free || !present.iter().any(|subnet| requested.contains(&subnet.net))
}

/// Stores the subnets after the request `grown`. An enlarged subnet that the user has named also
/// changes in the specification, because `docker network inspect` shows that.
fn replace_subnets(network: &mut Network, subnets: &[Subnet], grown: &IpamConfig) {
    let configs = network
        .spec
        .ipam
        .iter_mut()
        .flat_map(|ipam| &mut ipam.config);
    for (config, (old, new)) in configs.zip(network.subnets.iter().zip(subnets)) {
        if old.net != new.net && !config.subnet.is_empty() {
            config.subnet.clone_from(&grown.subnet);
        }
    }

    network.subnets = subnets.to_vec();
}

fn set_prefix_length(address: &mut IpNet, subnets: &[Subnet]) {
    let addr = address.addr();
    if let Some(subnet) = subnets.iter().find(|subnet| subnet.net.contains(&addr))
        && let Ok(updated) = IpNet::new(addr, subnet.net.prefix_len())
    {
        *address = updated;
    }
}

/// Automatic growth makes no subnet larger than a /16.
const MIN_PREFIX_LEN: u8 = 16;
