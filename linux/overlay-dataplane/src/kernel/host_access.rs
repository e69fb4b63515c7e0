//! The host's routes into overlay networks. See [`HostAccess`].
//!
//! ```text
//!   host's process ── vg.… ─┬─ gateway interface ┌ workload ┐
//!   172.18.0.1              │                    └──────────┘
//!                           └─ gateway interface ┌─ router ─┐ eth0 ── overlay network
//!                                                └── SNAT ──┘
//! ```
//!
//! The host never gets a device in an overlay network. Its routes lead to a namespace on the gateway
//! bridge, so the boundary treats the replies like those of a published port, and forwards nothing
//! along these routes. VIPs work because a router has the same rules for them as any other workload.

use std::collections::BTreeMap;

use ipnet::IpNet;
use overlay_linux::{
    link::{Desired, IpVersion, Route},
    nft::{BaseChain, Chain, Field, Hook, NatTarget, Rule, Statement, Table, Verdict},
};

use crate::{
    FailedObject, HostAccess, Report, dns,
    kernel::netlink::set_sysctl,
    model::{
        ip_fields::IpFields,
        link_names::gateway_link_name,
        topology::{LocalInterface, LocalNamespace, LocalWorkload, Topology},
    },
};

/// A host route to overlay addresses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HostRoute<'t> {
    /// The namespace that is its next hop.
    pub(crate) namespace: &'t LocalNamespace,
    /// The MTU of the overlay network, if the namespace forwards the packets there.
    mtu: Option<u16>,
}

/// The routes that would lead to a namespace, omitting any that would shadow a network that the host already uses.
/// Each destination goes to the first namespace that wants it.
pub(crate) fn wanted_routes<'t>(
    topology: &Topology,
    namespace: &'t LocalNamespace,
) -> BTreeMap<IpNet, HostRoute<'t>> {
    let mut routes = BTreeMap::new();
    for workload in &namespace.workloads {
        for link in topology.interfaces(workload) {
            let is_router = workload.host_access == HostAccess::Networks;
            let mtu = is_router.then(|| link.network.tunnel_mtu(&topology.underlay));

            for dest in destinations(topology, workload, link.interface) {
                if hidden_network(topology, dest).is_none() {
                    routes.entry(dest).or_insert(HostRoute { namespace, mtu });
                }
            }
        }
    }
    routes
}

/// Adds a route to the host's namespace.
pub(crate) fn add_route(
    desired: &mut Desired,
    topology: &Topology,
    dest: IpNet,
    route: HostRoute<'_>,
) {
    let version = IpVersion::of(dest.addr());
    let next_hop = topology
        .gateway
        .interface(route.namespace.bridge_addr, version);
    let device = gateway_link_name(&route.namespace.netns);

    // Use the bridge's address as the source, because the namespace replies to it through our
    // interface whatever its default route is. The MTU is clamped because IPv6 does not work
    // below its minimum.
    desired.routes.insert(Route {
        src: Some(topology.gateway.own(version).addr()),
        mtu: route.mtu.map(|mtu| match version {
            IpVersion::V4 => mtu.into(),
            IpVersion::V6 => mtu.max(overlay_core::mtu::MIN_IPV6).into(),
        }),
        ..Route::via(dest, next_hop.addr()).onlink(device)
    });
}

/// Reports the routers that lack a route because the host uses the same addresses elsewhere.
pub(crate) fn report_overlaps(topology: &Topology, report: &mut Report) {
    if topology.census.routers == 0 {
        return;
    }

    for router in topology
        .workloads
        .values()
        .filter(|workload| workload.host_access == HostAccess::Networks)
    {
        for subnet in router
            .interfaces
            .iter()
            .flat_map(|interface| destinations(topology, router, interface))
        {
            if let Some(hidden) = hidden_network(topology, subnet) {
                let reason = format!(
                    "cannot add a host route to {subnet}, because it overlaps the existing route to \
                     {hidden}; delete that route, or use a network with another subnet"
                );
                report.add_failure(FailedObject::Workload(router.id.clone()), reason);
            }
        }
    }
}

/// Turns forwarding on in a namespace, if it is a router.
pub(crate) fn add_sysctls(desired: &mut Desired, namespace: &LocalNamespace) {
    if namespace.routers().next().is_none() {
        return;
    }

    set_sysctl(desired, "net/ipv4/ip_forward", "1");
    if namespace
        .interfaces()
        .flat_map(LocalInterface::ips)
        .any(|addr| addr.is_ipv6())
    {
        set_sysctl(desired, "net/ipv6/conf/all/forwarding", "1");
    }

    // The DNS server listens on the loopback device.
    let interface = &namespace.gateway_interface;
    let route_localnet = format!("net/ipv4/conf/{interface}/route_localnet");
    set_sysctl(desired, &route_localnet, "1");
}

/// Adds the chains of one IP version to the table of a router's namespace.
pub(crate) fn add_chains(
    table: &mut Table,
    topology: &Topology,
    namespace: &LocalNamespace,
    ip: IpFields,
) {
    let host_addr = topology.gateway.own(ip.version).addr();
    let from_host = Rule::new()
        .when(Field::IifName, namespace.gateway_interface.as_str())
        .when(ip.source, host_addr);
    let reply = Rule::new().when(Field::CtDirection, Field::REPLY);

    // The workloads of the network must not reach the host through the router.
    let mut forward =
        Chain::base(BaseChain::allow_list(Hook::Forward, 0)).rule(reply.verdict(Verdict::Accept));
    let mut snat = Chain::base(BaseChain::nat(Hook::Postrouting, 100));
    let mut queries = Chain::base(BaseChain::nat(Hook::Prerouting, -120));

    for router in namespace.routers() {
        for interface in &router.interfaces {
            let Some(addr) = interface.ips().find(|addr| ip.matches(*addr)) else {
                continue;
            };

            let name = interface.name.as_str();
            let to_network = from_host.clone().when(Field::OifName, name);
            let own_source = Statement::SourceNat(NatTarget::address(addr));
            snat.rules.push(to_network.clone().then(own_source));
            forward.rules.push(to_network.verdict(Verdict::Accept));

            if addr.is_ipv4() {
                let to_router = from_host.clone().when(ip.destination, addr);
                let redirects = dns::redirect_queries(&to_router, router.dns_addr);
                queries.rules.extend(redirects);
            }
        }
    }

    table
        .chain("host-forward", forward)
        .chain("host-snat", snat)
        .chain("host-dns", queries);
}

/// What the host should reach through an interface, in the IP versions of the gateway bridge.
fn destinations(
    topology: &Topology,
    workload: &LocalWorkload,
    interface: &LocalInterface,
) -> Vec<IpNet> {
    let mut destinations = match workload.host_access {
        HostAccess::Addresses if !interface.is_internal => {
            interface.ips().map(IpNet::from).collect()
        }
        HostAccess::Networks => interface.subnets().collect(),
        HostAccess::GatewayOnly | HostAccess::Addresses => Vec::new(),
    };
    destinations.retain(|dest| dest.addr().is_ipv4() || topology.gateway.ipv6);
    destinations
}

/// A network of the host that overlaps with `dest`, and that a route to `dest` would shadow.
fn hidden_network(topology: &Topology, dest: IpNet) -> Option<IpNet> {
    topology.underlay.networks.find_overlap(dest)
}
