//! A model of the rules of Docker Swarm's allocator that caused known bugs. It contains no code of
//! Docker.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use ipnet::IpNet;

use crate::swarm_bugs::Allocator;

/// A rule that was in force in some versions, in addition to the common ones.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Rules {
    Default,
    /// IPv6 subnets are searched among those of IPv4.
    OneAddressSpace,
    /// IPv6 addresses come from each node's own allocator.
    NodesAllocateIpv6,
    /// A new leader allocates the addresses of all objects again.
    NewLeaderReallocates,
    /// A new leader iterates over the objects once: it claims the addresses that they have and
    /// allocates missing ones.
    NewLeaderReadsOnce,
}

pub(crate) struct SwarmAllocator {
    rules: Rules,
    networks: BTreeMap<String, Network>,
    /// Network and address of each attachment.
    tasks: BTreeMap<String, Vec<(String, IpAddr)>>,
    /// Errors that the user does not see.
    log: Vec<String>,
}

#[derive(Default)]
struct Network {
    subnets: Vec<IpNet>,
    used: BTreeSet<IpAddr>,
    /// Offset at which the next search starts. A new leader does not know it.
    cursors: BTreeMap<IpNet, u128>,
}

impl SwarmAllocator {
    pub(crate) fn new(rules: Rules) -> Self {
        Self {
            rules,
            networks: BTreeMap::new(),
            tasks: BTreeMap::new(),
            log: Vec::new(),
        }
    }

    /// The lowest free subnet, without quarantine.
    fn lowest_free(&self) -> Option<IpNet> {
        "10.0.0.0/20"
            .parse::<IpNet>()
            .unwrap()
            .subnets(24)
            .unwrap()
            .find(|net| {
                !self
                    .networks
                    .values()
                    .flat_map(|network| &network.subnets)
                    .any(|used| overlap(used, net))
            })
    }

    /// Runs after the user got the answer.
    fn allocate_network(
        &mut self,
        name: &str,
        subnets: &[&str],
        range: &str,
    ) -> Result<(), String> {
        let mut nets: Vec<IpNet> = subnets.iter().map(|net| net.parse().unwrap()).collect();
        if nets.is_empty() {
            nets.extend(self.lowest_free());
        }
        let mut used = self.networks.values().flat_map(|network| &network.subnets);
        // With a range the subnet is not checked.
        if range.is_empty() && used.any(|used| nets.iter().any(|net| overlap(used, net))) {
            return Err("Pool overlaps with other one on this address space".to_owned());
        }
        if nets.is_empty() {
            return Err("all predefined address pools have been fully subnetted".to_owned());
        }
        let network = self.networks.entry(name.to_owned()).or_default();
        for net in nets {
            network.subnets.push(net);
            network.allocate(net); // the gateway
        }
        Ok(())
    }

    /// Allocates an address of the first subnet only.
    fn allocate_task(&mut self, task: &str, network: &str) -> Result<(), String> {
        let node = task.split('/').next().unwrap().to_owned();
        let on_node = self
            .tasks
            .keys()
            .filter(|other| other.starts_with(&node) && *other != task)
            .count();
        let known = self.networks.get_mut(network).ok_or("network not found")?;
        let ipv6 = known
            .subnets
            .iter()
            .copied()
            .find(|net| net.addr().is_ipv6());
        let mut addrs = Vec::new();
        match (self.rules, ipv6) {
            (Rules::OneAddressSpace, Some(net)) => {
                return Err(format!("cannot find address pool for poolID:{net}"));
            }
            (Rules::NodesAllocateIpv6, Some(net)) => addrs.push(addr_at(net, 2 + on_node as u128)),
            _ => {}
        }
        let first = known
            .subnets
            .first()
            .copied()
            .ok_or("network is not allocated")?;
        addrs.push(
            known
                .allocate(first)
                .ok_or("could not find an available IP")?,
        );
        let attachments = addrs.into_iter().map(|addr| (network.to_owned(), addr));
        self.tasks
            .entry(task.to_owned())
            .or_default()
            .extend(attachments);
        Ok(())
    }
}

impl Network {
    fn allocate(&mut self, net: IpNet) -> Option<IpAddr> {
        let last = bits(net.broadcast()) - bits(net.network());
        let cursor = *self.cursors.get(&net).unwrap_or(&1);
        let offset = (cursor..last)
            .chain(1..cursor)
            .find(|offset| !self.used.contains(&addr_at(net, *offset)))?;
        self.cursors.insert(net, offset + 1);
        self.used.insert(addr_at(net, offset));
        Some(addr_at(net, offset))
    }
}

impl Allocator for SwarmAllocator {
    /// Always succeeds, because the allocation happens later.
    fn create_network(
        &mut self,
        network: &str,
        subnets: &[&str],
        range: &str,
    ) -> Result<(), String> {
        let result = self.allocate_network(network, subnets, range);
        self.log.extend(result.err());
        Ok(())
    }

    fn subnets(&self, network: &str) -> Vec<IpNet> {
        self.networks
            .get(network)
            .map(|network| network.subnets.clone())
            .unwrap_or_default()
    }

    fn remove_network(&mut self, network: &str) {
        self.networks.remove(network);
    }

    fn start_task(
        &mut self,
        task: &str,
        networks: &[&str],
        addr: Option<&str>,
    ) -> Result<(), String> {
        if addr.is_some() {
            return Err("there is no such option".to_owned());
        }
        self.tasks.insert(task.to_owned(), Vec::new());
        for network in networks {
            let result = self.allocate_task(task, network);
            if self.rules == Rules::OneAddressSpace {
                result?;
            } else {
                self.log.extend(result.err());
            }
        }
        Ok(())
    }

    fn fail_over(&mut self, pending: &[(&str, &str)]) {
        for network in self.networks.values_mut() {
            network.used.clear();
            network.cursors.clear();
            for net in network.subnets.clone() {
                network.allocate(net);
            }
        }
        for (task, _) in pending {
            self.tasks.insert((*task).to_owned(), Vec::new());
        }
        // in the order of the store
        for (task, attachments) in &mut self.tasks {
            for (network, addr) in &mut *attachments {
                let network = self.networks.get_mut(network).unwrap();
                if self.rules == Rules::NewLeaderReallocates {
                    *addr = network.allocate(network.subnets[0]).unwrap();
                }
                network.used.insert(*addr);
            }
            if let Some((_, name)) = pending.iter().find(|(pending, _)| pending == task) {
                let network = self.networks.get_mut(*name).unwrap();
                attachments.push((
                    (*name).to_owned(),
                    network.allocate(network.subnets[0]).unwrap(),
                ));
            }
        }
    }

    fn addrs(&self, task: &str) -> Vec<IpAddr> {
        self.tasks
            .get(task)
            .into_iter()
            .flatten()
            .map(|(_, addr)| *addr)
            .collect()
    }

    fn stop_task(&mut self, task: &str) {
        for (network, addr) in self.tasks.remove(task).unwrap_or_default() {
            let Some(known) = self.networks.get_mut(&network) else {
                self.log.push(format!("network {network} not found"));
                return; // the other addresses stay allocated
            };
            known.used.remove(&addr);
        }
    }

    fn lose_task(&mut self, task: &str) {
        self.tasks.remove(task);
    }

    /// Swarm records which addresses are in use, but not by whom. So it cannot find the lost ones.
    fn release_lost_addresses(&mut self) {}

    /// Without the gateways.
    fn in_use(&self, network: &str) -> usize {
        self.networks
            .get(network)
            .map_or(0, |network| network.used.len() - network.subnets.len())
    }

    fn add_pool(&mut self, _base: &str) -> Result<(), String> {
        Err("set when the swarm is initialised".to_owned())
    }
}

fn overlap(a: &IpNet, b: &IpNet) -> bool {
    a.contains(b) || b.contains(a)
}

fn bits(addr: IpAddr) -> u128 {
    match addr {
        IpAddr::V4(addr) => addr.to_bits().into(),
        IpAddr::V6(addr) => addr.to_bits(),
    }
}

fn addr_at(net: IpNet, offset: u128) -> IpAddr {
    let bits = bits(net.network()) + offset;
    match net {
        IpNet::V4(_) => Ipv4Addr::from_bits(u32::try_from(bits).unwrap()).into(),
        IpNet::V6(_) => Ipv6Addr::from_bits(bits).into(),
    }
}
