//! Networks that hosts reach outside of the swarm. New subnets avoid them.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};
use overlay_ipam::{Command as IpamCommand, OwnerKey, SpecialPurpose};

use super::address::node_key;
use super::not_found;
use crate::{NodeId, ObjectKind, ReplyValue, RequestError, RequestErrorKind, State};

impl State {
    pub(super) fn report_routes(
        &mut self,
        node: NodeId,
        nets: &[IpNet],
    ) -> Result<ReplyValue, RequestError> {
        let known = self
            .nodes
            .get(&node)
            .ok_or_else(|| not_found(ObjectKind::Node, node))?;
        if nets.len() > MAX_ROUTES_PER_NODE {
            let name = known.display_name();
            let count = nets.len();
            let text = format!(
                "node {name} reports {count} routes: at most {MAX_ROUTES_PER_NODE} are allowed"
            );
            return Err(RequestError::rpc(RequestErrorKind::InvalidArgument, text));
        }

        // Sort the routes, so that a report with the same ones in another order changes nothing.
        let mut nets: Vec<IpNet> = nets
            .iter()
            .map(IpNet::trunc)
            .filter(|net| is_relevant(*net))
            .collect();
        nets.sort_unstable();
        nets.dedup();
        if self.reported_routes(node) != nets {
            self.set_excluded_routes(node, &nets);
        }

        Ok(ReplyValue::Done)
    }

    /// The routes that a node has reported, without default routes and special-purpose addresses.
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

    pub(super) fn set_excluded_routes(&mut self, node: NodeId, nets: &[IpNet]) {
        let command = IpamCommand::SetExclusions {
            node: node_key(node),
            prefixes: nets.to_vec(),
        };
        self.apply_to_ipam(&command);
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

const MAX_ROUTES_PER_NODE: usize = 1024;
