//! A simple allocator that scans lists. It predicts every reply and every error.

use std::{collections::BTreeMap, net::IpAddr};

use ipnet::IpNet;
use overlay_ipam::{
    AddressRequest, Command, Config, Ipam, IpamError, Lease, NetworkKey, Owner, OwnerKey, PoolSpec,
    Reply, SpecialPurpose, Subnet, SubnetRequest,
};

mod grow;
mod network;
mod usage;

#[derive(Clone)]
pub(crate) struct Model {
    config: Config,
    now: u64,
    generation: u64,
    release_seq: u64,
    acked_seq: u64,
    networks: BTreeMap<NetworkKey, Network>,
    quarantined_subnets: Vec<(IpNet, Quarantine)>,
    exclusions: BTreeMap<OwnerKey, Vec<IpNet>>,
    nodes: BTreeMap<OwnerKey, u64>,
}

#[derive(Clone, Default)]
struct Network {
    subnets: Vec<SubnetModel>,
    /// Generation and addresses.
    leases: BTreeMap<Owner, (u64, Vec<IpAddr>)>,
}

#[derive(Clone)]
struct SubnetModel {
    subnet: Subnet,
    cursor: u128,
    quarantined: Vec<(IpAddr, Quarantine)>,
}

#[derive(Clone, Copy)]
struct Quarantine {
    free_at: u64,
    release_seq: u64,
}

/// An error is the name of a variant of [`IpamError`].
type Answer = Result<Reply, &'static str>;

impl Model {
    pub(crate) fn new(config: Config) -> Self {
        Self {
            config,
            now: 0,
            generation: 0,
            release_seq: 0,
            acked_seq: 0,
            networks: BTreeMap::new(),
            quarantined_subnets: Vec::new(),
            exclusions: BTreeMap::new(),
            nodes: BTreeMap::new(),
        }
    }

    pub(crate) fn apply(&mut self, now: u64, command: &Command) -> Answer {
        self.now = self.now.max(now);
        self.end_quarantines();

        match command {
            Command::CreateNetwork { network, subnets } => {
                if self.networks.contains_key(network) {
                    return Err("NetworkExists");
                }
                let default = [SubnetRequest::default()];
                let requests = if subnets.is_empty() {
                    &default
                } else {
                    subnets.as_slice()
                };
                self.add_subnets(network, Network::default(), requests)
            }
            Command::GrowNetwork { network, subnet } => self.grow(network, subnet),
            Command::DeleteNetwork { network } => {
                let removed = self.networks.remove(network).ok_or("NetworkNotFound")?;
                self.release_seq += 1;
                if let Some(quarantine) = self.quarantine(self.config.quarantine.subnet_ms) {
                    let nets = removed
                        .subnets
                        .iter()
                        .map(|subnet| (subnet.subnet.net, quarantine));
                    self.quarantined_subnets.extend(nets);
                }
                Ok(Reply::Done)
            }
            Command::Acquire { requests } => {
                let mut next = self.clone();
                let mut leases = Vec::new();
                for request in requests {
                    leases.extend(next.acquire(request)?);
                }
                *self = next;
                Ok(Reply::Leases(leases))
            }
            Command::Release {
                network,
                owner,
                generation,
            } => {
                if self.generation(network, owner) == Some(*generation) {
                    self.release(std::slice::from_ref(network), owner);
                }
                Ok(Reply::Done)
            }
            Command::ReleaseOwner { owner } => {
                let networks: Vec<NetworkKey> = self.networks.keys().cloned().collect();
                self.release(&networks, owner);
                Ok(Reply::Done)
            }
            Command::AddPool { pool } => {
                let pool = PoolSpec {
                    base: pool.base.trunc(),
                    ..*pool
                };
                let pools = &mut self.config.pools;
                if !pools.contains(&pool) {
                    if pools.iter().any(|other| overlap(other.base, pool.base)) {
                        return Err("PoolOverlap");
                    }
                    pools.push(pool);
                }
                Ok(Reply::Done)
            }
            _ => {
                self.apply_setting(command);
                Ok(Reply::Done)
            }
        }
    }

    fn end_quarantines(&mut self) {
        let Self { now, acked_seq, .. } = *self;
        self.quarantined_subnets
            .retain(|(_, quarantine)| !quarantine.is_over(now, acked_seq));
        for network in self.networks.values_mut() {
            for subnet in &mut network.subnets {
                subnet
                    .quarantined
                    .retain(|(_, quarantine)| !quarantine.is_over(now, acked_seq));
            }
        }
    }

    /// Applies a command that cannot fail and has no reply.
    fn apply_setting(&mut self, command: &Command) {
        match command {
            Command::SetExclusions { node, prefixes } => {
                let prefixes = prefixes
                    .iter()
                    .map(IpNet::trunc)
                    .filter(|net| net.prefix_len() > 0);
                self.exclusions.insert(node.clone(), prefixes.collect());
            }
            Command::DisablePool { base } => self.config.pools.retain(|pool| pool.base != *base),
            Command::SetNodes { nodes } => {
                let old = std::mem::take(&mut self.nodes);
                let acked = |node: &OwnerKey| old.get(node).copied().unwrap_or(0);
                self.nodes = nodes
                    .iter()
                    .map(|node| (node.clone(), acked(node)))
                    .collect();
                self.update_acked_seq();
            }
            Command::Ack { node, release_seq } => {
                let release_seq = self.release_seq.min(*release_seq);
                if let Some(acked) = self.nodes.get_mut(node) {
                    *acked = (*acked).max(release_seq);
                    self.update_acked_seq();
                }
            }
            _ => {}
        }
    }

    pub(crate) fn generation(&self, network: &NetworkKey, owner: &Owner) -> Option<u64> {
        self.networks
            .get(network)?
            .leases
            .get(owner)
            .map(|(generation, _)| *generation)
    }

    pub(crate) fn release_seq(&self) -> u64 {
        self.release_seq
    }

    /// One of the addresses of one of the subnets, or the one after the last.
    pub(crate) fn some_addr(&self, network: &NetworkKey, c: u16) -> Option<IpAddr> {
        let net = self.some_net(network, c)?;
        let first = bits(net.network());
        Some(addr(
            net,
            first + u128::from(c >> 8) % (bits(net.broadcast()) - first + 2),
        ))
    }

    /// One of the network's subnets.
    pub(crate) fn some_net(&self, network: &NetworkKey, c: u16) -> Option<IpNet> {
        let subnets = &self.networks.get(network)?.subnets;
        Some(subnets[usize::from(c) % subnets.len()].subnet.net)
    }

    fn update_acked_seq(&mut self) {
        self.acked_seq = self
            .acked_seq
            .max(self.nodes.values().min().copied().unwrap_or(0));
    }

    /// The quarantine of what the last release has released.
    fn quarantine(&self, duration_ms: u64) -> Option<Quarantine> {
        let quarantine = Quarantine {
            free_at: self.now + duration_ms,
            release_seq: self.release_seq,
        };
        (duration_ms > 0).then_some(quarantine)
    }

    fn add_subnets(
        &mut self,
        key: &NetworkKey,
        mut network: Network,
        requests: &[SubnetRequest],
    ) -> Answer {
        let (before, generation) = (network.subnets.len(), self.generation + 1);
        for request in requests {
            let net = self.choose_subnet(&network.subnets[before..], request)?;
            let range = request.range.map(|range| range.trunc());
            if range.is_some_and(|range| !net.contains(&range)) {
                return Err("RangeOutside");
            }
            let cursor = bits(range.unwrap_or(net).network());
            let gateway = request.gateway.unwrap_or(net.network());
            let normalised_from = request
                .subnet
                .filter(|given| !given.network().is_unspecified() && *given != net);
            let mut subnet = Subnet::new(net, gateway);
            subnet.normalised_from = normalised_from;
            subnet.range = range;
            network.subnets.push(SubnetModel {
                subnet,
                cursor,
                quarantined: Vec::new(),
            });
            if let Some(gateway) = request.gateway {
                network.add_fixed(Owner::Gateway, gateway, generation, "GatewayOutside")?;
            }
            for (name, addr) in &request.aux {
                network.add_fixed(
                    Owner::Aux(name.as_str().into()),
                    *addr,
                    generation,
                    "AuxOutside",
                )?;
            }
            if request.gateway.is_none() {
                let index = network.subnets.len() - 1;
                let gateway = network.allocate(index).ok_or("AddressesExhausted")?;
                network.subnets[index].subnet.gateway = gateway;
                network.add_fixed(Owner::Gateway, gateway, generation, "")?;
            }
        }
        self.generation += 1;
        let subnets: Vec<Subnet> = network
            .subnets
            .iter()
            .map(|subnet| subnet.subnet.clone())
            .collect();
        self.quarantined_subnets.retain(|(net, _)| {
            !subnets[before..]
                .iter()
                .any(|subnet| overlap(subnet.net, *net))
        });
        self.networks.insert(key.clone(), network);
        Ok(Reply::Subnets(subnets))
    }

    fn choose_subnet(
        &self,
        planned: &[SubnetModel],
        request: &SubnetRequest,
    ) -> Result<IpNet, &'static str> {
        let is_used = |net| {
            let existing = self.networks.values().flat_map(|network| &network.subnets);
            existing
                .chain(planned)
                .any(|subnet| overlap(subnet.subnet.net, net))
        };
        let is_excluded = |net| {
            self.exclusions
                .values()
                .flatten()
                .any(|prefix| overlap(*prefix, net))
        };
        if let Some(given) = request
            .subnet
            .filter(|given| !given.network().is_unspecified())
        {
            let net = given.trunc();
            return match () {
                () if SpecialPurpose::of(net).is_some() => Err("SpecialPurpose"),
                () if is_used(net) => Err("SubnetOverlap"),
                () if is_excluded(net) => Err("RouteOverlap"),
                () => Ok(net),
            };
        }
        let mut pools = self.config.pools.clone();
        pools.sort_by_key(|pool| pool.base);
        let is_free = |net| {
            let quarantined = self
                .quarantined_subnets
                .iter()
                .any(|(other, _)| overlap(*other, net));
            !quarantined && !is_excluded(net) && !is_used(net)
        };
        for (index, pool) in pools.iter().enumerate() {
            let is_inside = pools[..index]
                .iter()
                .any(|before| before.base.contains(&pool.base));
            let is_ipv4 = pool.base.addr().is_ipv4();
            let is_other_version = request
                .subnet
                .is_some_and(|any| any.addr().is_ipv4() != is_ipv4);
            let len = request
                .subnet
                .map(|any| any.prefix_len())
                .filter(|len| *len > 0);
            let len = len.unwrap_or(pool.subnet_len);
            if is_inside || is_other_version || len < pool.base.prefix_len() {
                continue;
            }
            if let Some(net) = pool.base.subnets(len).unwrap().find(|net| is_free(*net)) {
                return Ok(net);
            }
        }
        Err("PoolsExhausted")
    }

    fn acquire(&mut self, request: &AddressRequest) -> Result<Vec<Lease>, &'static str> {
        let network = self
            .networks
            .get_mut(&request.network)
            .ok_or("NetworkNotFound")?;
        if !network.leases.contains_key(&request.owner) {
            if request.owner.is_fixed() {
                return Err("FixedOwner");
            }
            if let Some(&addr) = request.addrs.first() {
                network.check_free(addr, "OutsideNetwork")?;
            }
            let mut is_ipv4: Vec<bool> = network
                .subnets
                .iter()
                .map(|subnet| subnet.is_ipv4())
                .collect();
            is_ipv4.sort_by_key(|is_ipv4| *is_ipv4 != network.is_ipv4_first());
            is_ipv4.dedup();
            let mut addrs = Vec::new();
            for is_ipv4 in is_ipv4 {
                let named = request
                    .addrs
                    .iter()
                    .copied()
                    .find(|addr| addr.is_ipv4() == is_ipv4);
                let subnets: Vec<usize> = (0..network.subnets.len())
                    .filter(|index| network.subnets[*index].is_ipv4() == is_ipv4)
                    .collect();
                let addr = named.or_else(|| {
                    subnets
                        .into_iter()
                        .find_map(|index| network.allocate(index))
                });
                addrs.push(addr.ok_or("AddressesExhausted")?);
            }
            self.generation += 1;
            network
                .leases
                .insert(request.owner.clone(), (self.generation, addrs));
        }
        Ok(network.leases_of(&request.network, &request.owner))
    }

    fn release(&mut self, networks: &[NetworkKey], owner: &Owner) {
        let has_lease = |network: &&NetworkKey| self.networks[*network].leases.contains_key(owner);
        let networks: Vec<&NetworkKey> = networks.iter().filter(has_lease).collect();
        if owner.is_fixed() || networks.is_empty() {
            return;
        }
        self.release_seq += 1;
        let times = self.config.quarantine;
        let quarantine = self.quarantine(if matches!(owner, Owner::Vip(_)) {
            times.vip_ms
        } else {
            times.address_ms
        });
        for network in networks {
            let network = self.networks.get_mut(network).unwrap();
            let (_, addrs) = network.leases.remove(owner).unwrap();
            for addr in addrs {
                let subnet = network
                    .subnets
                    .iter_mut()
                    .find(|subnet| subnet.subnet.net.contains(&addr));
                subnet
                    .unwrap()
                    .quarantined
                    .extend(quarantine.map(|quarantine| (addr, quarantine)));
            }
        }
    }
}

impl Quarantine {
    fn is_over(self, now: u64, acked_seq: u64) -> bool {
        self.free_at <= now || self.release_seq <= acked_seq
    }
}

/// The name of the variant.
pub(crate) fn error_name(error: &IpamError) -> &'static str {
    let text = format!("{error:?}");
    let name = text.split(' ').next().unwrap().to_owned();
    ERROR_NAMES
        .into_iter()
        .find(|known| *known == name)
        .unwrap_or("unknown")
}

/// All errors except `TooManySubnets`, which needs 65,536 subnets, and `SubnetLength`.
pub(crate) const ERROR_NAMES: [&str; 17] = [
    "AddressesExhausted",
    "AuxOutside",
    "FixedOwner",
    "GatewayChange",
    "GatewayOutside",
    "InUse",
    "NetworkExists",
    "NetworkNotFound",
    "OutsideNetwork",
    "PoolOverlap",
    "PoolsExhausted",
    "Quarantined",
    "RangeOutside",
    "RouteOverlap",
    "SpecialPurpose",
    "SubnetOverlap",
    "Unassignable",
];

fn is_unassignable(net: IpNet, addr: IpAddr) -> bool {
    let is_long = net.prefix_len() + 1 >= net.max_prefix_len();
    !is_long && (addr == net.network() || addr == net.broadcast() && addr.is_ipv4())
}

fn overlap(a: IpNet, b: IpNet) -> bool {
    a.contains(&b) || b.contains(&a)
}

pub(crate) fn bits(addr: IpAddr) -> u128 {
    match addr {
        IpAddr::V4(v4) => v4.to_bits().into(),
        IpAddr::V6(v6) => v6.to_bits(),
    }
}

pub(crate) fn addr(net: IpNet, bits: u128) -> IpAddr {
    match net {
        IpNet::V4(_) => std::net::Ipv4Addr::from_bits(bits as u32).into(),
        IpNet::V6(_) => std::net::Ipv6Addr::from_bits(bits).into(),
    }
}
