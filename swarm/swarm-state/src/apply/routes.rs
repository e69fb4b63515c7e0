//! Keeps new subnets clear of the networks that hosts use outside the swarm.
//!
//! | a host's | subnet that the user names | subnet that the managers select |
//! |---|---|---|
//! | addresses, attached networks, gateway bridge | refused | avoids them |
//! | routed networks | accepted with a warning | avoids them while the pools have others |
//! | neighbourhood: the /16 of a node's private address | accepted | as routed networks |

use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};
use overlay_ipam::{
    Command as IpamCommand, IpVersion, OwnerKey, SpecialPurpose, Subnet, SubnetRequest,
};

use super::address::node_key;
use super::{failed_precondition, not_found};
use crate::object::HostNetworks;
use crate::{NodeId, ObjectKind, ReplyValue, RequestError, RequestErrorKind, State};

impl State {
    pub(super) fn report_routes(
        &mut self,
        node: NodeId,
        networks: &HostNetworks,
    ) -> Result<ReplyValue, RequestError> {
        let known = self
            .nodes
            .get(&node)
            .ok_or_else(|| not_found(ObjectKind::Node, node))?;
        check_len(&format!("node {}", known.display_name()), networks)?;

        self.set_host_networks(node, networks);
        Ok(ReplyValue::Done)
    }

    /// Rejects a host whose addresses are shadowed by an overlay network or by another host's gateway
    /// bridge, or whose own gateway bridge would shadow a node or a network.
    pub(super) fn check_new_host(&self, host: &HostNetworks) -> Result<(), RequestError> {
        check_len("the node", host)?;

        for addr in &host.addresses {
            if let Some((subnet, network)) = self.network_at(IpNet::from(*addr)) {
                return Err(failed_precondition(format!(
                    "the node's address {addr} is in the subnet {subnet} of network {network}: \
                     remove that network and create it again with another subnet, or give the \
                     node another address"
                )));
            }
            if let Some((gateway, node)) = self.gateway_at(*addr) {
                let error = failed_precondition(format!(
                    "the node's address {addr} is in the subnet {gateway} of the gateway bridge on \
                     node {node}: give this node another address"
                ));
                return Err(error.for_docker_rpc(format!(
                    "the node's address {addr} is in the subnet {gateway} of docker_gwbridge on \
                     node {node}: give this node another address. If that node is a worker, it can \
                     instead leave, select another subnet with \"docker network create --subnet \
                     SUBNET docker_gwbridge\", and join again"
                )));
            }
        }

        // A joining node recognises this refusal by the start of its text, and selects another subnet.
        if let Some(gateway) = host.gateway
            && self.is_used_by_swarm(gateway)
        {
            return Err(failed_precondition(format!(
                "the subnet {gateway} of the node's gateway bridge overlaps with a network or the \
                 address of a node: give one of them another subnet"
            ))
            .for_docker_rpc(format!(
                "the subnet {gateway} of the node's docker_gwbridge overlaps with a network or the \
                 address of a node: select another subnet with \"docker network create --subnet \
                 SUBNET docker_gwbridge\""
            )));
        }
        Ok(())
    }

    /// Whether the prefix overlaps with the subnet of a network or contains the address of a node.
    pub fn is_used_by_swarm(&self, net: IpNet) -> bool {
        self.network_at(net).is_some()
            || self
                .host_networks
                .values()
                .flat_map(|host| &host.addresses)
                .any(|addr| net.contains(addr))
    }

    /// A subnet that overlaps with `net`, and the name of its network.
    fn network_at(&self, net: IpNet) -> Option<(IpNet, &str)> {
        self.ipam
            .overlapping_subnets(net)
            .find_map(|(subnet, key)| Some((subnet, self.network_of(key?)?.spec.name.as_str())))
    }

    /// The subnet of a gateway bridge that contains `addr`, and the name of its node.
    fn gateway_at(&self, addr: IpAddr) -> Option<(IpNet, String)> {
        for (node, host) in &self.host_networks {
            if let Some(gateway) = host.gateway
                && gateway.contains(&addr)
            {
                return Some((gateway, self.node_name(&node_key(*node))));
            }
        }
        None
    }

    /// Picks a subnet for each request that asks for any free one. If the pools have none, the request
    /// is left for the allocator to reject with an explanation.
    pub(super) fn select_subnets(&self, requests: &mut [SubnetRequest]) {
        // The allocator does not know about subnets picked earlier in this loop, so they are avoided
        // explicitly.
        let mut planned = Vec::new();
        for request in requests {
            let Some(requested) = request.subnet else {
                continue;
            };
            if requested.network().is_unspecified() {
                request.subnet = self.free_subnet(requested, &planned).or(request.subnet);
            }
            planned.extend(request.subnet.filter(|net| !net.network().is_unspecified()));
        }
    }

    /// A subnet for a request such as 0.0.0.0/26, in which the length 0 means that of the pool.
    fn free_subnet(&self, requested: IpNet, planned: &[IpNet]) -> Option<IpNet> {
        let mut avoided = self.avoided_networks();

        // If nothing is free, stop avoiding the largest networks first, since any given address in them
        // is the least likely to be in use.
        let prefix_len = Some(requested.prefix_len()).filter(|len| *len > 0);
        loop {
            let free = self.ipam.free_subnet(
                self.now.as_millis(),
                IpVersion::of(requested),
                prefix_len,
                &[planned, &avoided].concat(),
            );
            if free.is_some() {
                return free;
            }

            let shortest = avoided.first()?.prefix_len();
            avoided.retain(|net| net.prefix_len() > shortest);
        }
    }

    /// A further IPv4 subnet for a network that is full, if possible with this prefix length.
    pub(super) fn additional_subnet(&self, prefix_len: u8) -> Option<IpNet> {
        let avoided = self.avoided_networks();
        let now = self.now.as_millis();
        let pools = &self.ipam.config().pools;
        let pools = pools.iter().filter(|pool| pool.base.addr().is_ipv4());
        let longest = pools.map(|pool| pool.subnet_len).max()?;

        // A smaller subnet is better than one that hides a host's route. The last resort is what a new network would get.
        (prefix_len..=longest)
            .find_map(|len| {
                self.ipam
                    .free_subnet(now, IpVersion::V4, Some(len), &avoided)
            })
            .or_else(|| self.free_subnet(Ipv4Net::default().into(), &[]))
    }

    /// The networks that selected subnets avoid while the pools have others, the largest first.
    fn avoided_networks(&self) -> Vec<IpNet> {
        let mut avoided = Vec::new();
        for host in self.host_networks.values() {
            avoided.extend(&host.routed);
            avoided.extend(host.addresses.iter().copied().filter_map(neighbourhood));
        }
        avoided.sort_unstable_by_key(|net| (net.prefix_len(), *net));
        avoided.dedup();
        avoided
    }

    /// A warning for each subnet that overlaps with a routed network of a host.
    pub(super) fn hidden_routes(&self, subnets: &[Subnet]) -> Vec<String> {
        let mut warnings = Vec::new();
        for subnet in subnets.iter().map(|subnet| subnet.net) {
            let overlapping = self.host_networks.iter().find_map(|(node, host)| {
                let route = host
                    .routed
                    .iter()
                    .find(|route| route.contains(&subnet) || subnet.contains(*route))?;
                Some((*node, route))
            });

            if let Some((node, route)) = overlapping {
                let name = self.node_name(&node_key(node));
                warnings.push(format!(
                    "node {name} has a route to {route}: tasks of this network cannot reach the \
                     machines there that have addresses in {subnet}"
                ));
            }
        }
        warnings
    }

    /// What a node's host uses, as the node has reported it.
    pub fn host_networks(&self, node: NodeId) -> Option<&HostNetworks> {
        self.host_networks.get(&node)
    }

    /// The prefixes of a node that no new subnet may overlap with, without default routes and
    /// special-purpose addresses.
    pub fn reported_routes(&self, node: NodeId) -> &[IpNet] {
        let key = node_key(node);
        self.ipam
            .exclusions()
            .find(|(by, _)| **by == key)
            .map_or(&[], |(_, nets)| nets)
    }

    /// An explanation for an exhausted address pool: the node with a route that covers a whole
    /// pool.
    pub(super) fn route_over_pool(&self) -> Option<String> {
        let pools = &self.ipam.config().pools;
        for (node, routes) in self.ipam.exclusions() {
            let covering = routes
                .iter()
                .find(|route| pools.iter().any(|pool| route.contains(&pool.base)));
            if let Some(route) = covering {
                let name = self.node_name(node);
                return Some(format!(
                    "; node {name} uses {route}: name a subnet that no node uses"
                ));
            }
        }
        None
    }

    /// The name of the node that a key of the allocator stands for.
    pub(crate) fn node_name(&self, key: &OwnerKey) -> String {
        let id = key.to_string();
        match id.parse().ok().and_then(|id: NodeId| self.node(id)) {
            Some(node) => node.display_name().to_owned(),
            None => id,
        }
    }

    pub(super) fn set_host_networks(&mut self, node: NodeId, host: &HostNetworks) {
        let mut prefixes: Vec<IpNet> = host.attached.iter().map(IpNet::trunc).collect();
        prefixes.extend(host.gateway);

        // An address outside the attached networks, as on a point-to-point link, is excluded on its own.
        for addr in &host.addresses {
            if !prefixes
                .iter()
                .any(|net| is_relevant(*net) && net.contains(addr))
            {
                prefixes.push(IpNet::from(*addr));
            }
        }

        // Sort them, so that a report with the same ones in another order changes nothing.
        prefixes.retain(|net| is_relevant(*net));
        prefixes.sort_unstable();
        prefixes.dedup();
        if self.reported_routes(node) != prefixes {
            let node = node_key(node);
            self.apply_to_ipam(&IpamCommand::SetExclusions { node, prefixes });
        }

        if *host == HostNetworks::default() {
            self.host_networks.remove(&node);
        } else {
            self.host_networks.insert(node, host.clone());
        }
    }
}

fn check_len(name: &str, host: &HostNetworks) -> Result<(), RequestError> {
    let max = HostNetworks::MAX_LEN;
    let count = host.max_list_len();
    if count > max {
        let text = format!("{name} reports {count} routes: at most {max} are allowed");
        return Err(RequestError::rpc(RequestErrorKind::InvalidArgument, text));
    }
    Ok(())
}

/// Guesses where a node's neighbours are, including those that will join later. A cloud's private
/// network is usually a /16, of which a machine often sees only its own subnet and a default route.
fn neighbourhood(addr: IpAddr) -> Option<IpNet> {
    match addr {
        IpAddr::V4(addr) if addr.is_private() => Some(Ipv4Net::new_assert(addr, 16).trunc().into()),
        IpAddr::V4(_) | IpAddr::V6(_) => None,
    }
}

/// Whether a new subnet has to avoid the route. Routes that overlap an existing subnet count too:
/// they are reported as conflicts, and the subnet is not assigned again. Nodes do not report their
/// routes into the swarm.
fn is_relevant(net: IpNet) -> bool {
    let is_unused = RESERVED.contains(&net)
        || (is_special_purpose(net.network()) && is_special_purpose(net.broadcast()));
    !is_default(net) && !is_unused
}

fn is_special_purpose(addr: IpAddr) -> bool {
    SpecialPurpose::of(IpNet::from(addr)).is_some()
}

/// A default route, or one of the parts into which VPNs split it.
fn is_default(net: IpNet) -> bool {
    let max_prefix_len = if net.addr().is_ipv4() { 1 } else { 3 };
    net.prefix_len() <= max_prefix_len
}

/// 240.0.0.0/4. Hosts cannot use it, but the swarm's networks can.
const RESERVED: IpNet = IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(240, 0, 0, 0), 4));
