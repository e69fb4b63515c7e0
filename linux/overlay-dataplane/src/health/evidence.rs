//! Asks this host's kernel what it does with the packets of a faulty tunnel.
//!
//! Lost probes show *that* a tunnel is broken, never why. A finding may state a cause only as a
//! [`ProvenCause`]; anything else that the kernel reveals is passed on as an observation.

use std::net::{IpAddr, SocketAddr};

use overlay_core::wire::protocol::UDP;
use overlay_linux::{
    link::{Netlink, ResolvedRoute, Route, RouteDecision, RouteQuery},
    proc_net::DropCounters,
};

use crate::{LinkName, MacAddr, model::topology::Topology};

/// What the kernel says about the tunnel to one peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Evidence {
    pub(super) cause: Option<ProvenCause>,
    route: Option<ResolvedRoute>,
    next_hop: Option<MacAddr>,
    /// The host's drops since the fault began. They may belong to unrelated traffic.
    drops: DropCounters,
}

/// A cause that a kernel has confirmed.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum ProvenCause {
    /// The route lookup for an outgoing tunnel packet fails.
    NoRoute,
    /// The route lookup for an incoming tunnel packet fails, and the filter's counter is growing.
    ReversePathFilter,
    /// The peer has counted a checksum error for every lost sample.
    BadChecksums,
}

impl Evidence {
    /// Looks up the routes of tunnel packets with this source port, in both directions. Blocks the calling thread.
    pub(super) fn collect(
        netlink: &Netlink,
        topology: &Topology,
        peer: IpAddr,
        source_port: u16,
        drops: DropCounters,
    ) -> Self {
        let local = topology.underlay.addr;
        let mut evidence = Self {
            drops,
            ..Self::default()
        };

        match netlink.route_of(&tunnel_packet(topology, (local, source_port), peer)) {
            Ok(RouteDecision::Forward(route)) => {
                let mac = netlink.neighbour_mac(&route.dev, route.via.unwrap_or(peer));
                evidence.next_hop = mac.ok().flatten();
                evidence.route = Some(route);
            }
            Ok(RouteDecision::NoRoute) => evidence.cause = Some(ProvenCause::NoRoute),
            Ok(RouteDecision::Local | RouteDecision::ReversePathFilter) | Err(_) => {}
        }

        // The lookup has to assume the incoming interface, so it proves nothing without actual drops.
        let interface = topology.underlay.interface.as_deref();
        let inbound = RouteQuery {
            incoming: interface.and_then(|name| LinkName::new(name).ok()),
            ..tunnel_packet(topology, (peer, source_port), local)
        };
        if evidence.drops.count("IPReversePathFilter") > 0
            && matches!(
                netlink.route_of(&inbound),
                Ok(RouteDecision::ReversePathFilter)
            )
        {
            evidence.cause.get_or_insert(ProvenCause::ReversePathFilter);
        }
        evidence
    }

    /// The observations as sentences, each followed by a space. `interface` has the tunnel address. An
    /// ordinary route is only worth mentioning in an outage, since otherwise it evidently works.
    pub(super) fn observations(
        &self,
        own: &str,
        peer: &str,
        interface: &str,
        is_outage: bool,
    ) -> String {
        let mut text = String::new();
        if let Some(route) = &self.route
            && (is_outage || route.dev.as_str() != interface || route.table != Route::MAIN)
        {
            text += &format!(
                "{own} sends tunnel packets for {peer} through {}",
                route.dev
            );
            if route.dev.as_str() != interface {
                text += &format!(" rather than {interface}");
            }
            if route.table != Route::MAIN {
                text += &format!(" (a routing rule selects table {})", route.table);
            }
            match (route.via, self.next_hop) {
                (Some(router), _) => text += &format!(" to the router {router}"),
                (None, Some(mac)) if route.dev.as_str() == interface => {
                    text += &format!(" to the MAC address {mac}, which should belong to {peer}");
                }
                (None, _) => {}
            }
            text += ". ";
        }

        for counter in ["IPReversePathFilter", "UdpInCsumErrors", "IpInHdrErrors"] {
            if self.drops.count(counter) > 0 {
                text += &format!("The kernel counter {counter} has grown on {own}. ");
            }
        }
        text
    }
}

fn tunnel_packet(topology: &Topology, from: (IpAddr, u16), to: IpAddr) -> RouteQuery {
    RouteQuery::flow(UDP, from.into(), SocketAddr::new(to, topology.vxlan_port))
}
