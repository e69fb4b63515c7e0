//! The conditions by which rules recognise the sources and destinations of the policy.
//!
//! Each function returns alternatives: a packet matches if any one rule does. The conditions are not
//! exclusive, so a checkpoint tries them in a fixed order.

use overlay_linux::nft::{Expression, Field, Rule, Set, Table, Type};

use super::policy::{Destination, Source};
use crate::{
    PortKey, Protocol,
    kernel::{
        netlink, peer_tags,
        probe_rules::{self, presence},
        routing_mesh::{LOOPBACK_CLIENT, mesh_network, port_key},
        switch::NEIGHBOUR_SOLICITATION,
        udp_port::to_udp_port,
    },
    model::{
        ip_fields::IpFields,
        link_names::{GATEWAY_BRIDGE, GATEWAY_LINKS, INGRESS_DEVICE, TUNNEL_LINKS},
        topology::{LocalNamespace, OverlayNetwork, Topology},
        underlay::Bridge,
    },
};

/// Packets that the data plane's own sockets send get this priority on their way out.
pub(super) const SENT_BY_DATA_PLANE: u32 = 0x5a00_0000;

/// Datagrams that arrive at the VXLAN port get this priority unless a peer's data plane sent them.
///
/// Checking the VNI is not enough. With UDP segmentation offload, any process can send a batch of
/// datagrams that stays one packet until it reaches the socket, and rules see only the first VNI.
/// Each segment keeps the priority, so our VXLAN devices can drop it after decapsulation.
pub(super) const UNVERIFIED: u32 = 0x5b00_0000;

pub(super) const ICMP: u8 = 1;
pub(super) const ICMPV6: u8 = 58;
pub(super) const ROUTER_ADVERTISEMENT: u8 = 134;
pub(super) const NEIGHBOUR_ADVERTISEMENT: u8 = 136;

/// Matches packets from the devices of the data plane.
pub(super) fn from_own_device() -> Rule {
    Rule::new().when(own_group(Field::IifGroup), group())
}

/// Matches packets to the VXLAN port of any machine.
pub(super) fn to_vxlan_port(topology: &Topology) -> Rule {
    to_udp_port(Rule::new(), topology.vxlan_port)
}

/// Matches datagrams that claim to be tunnel packets of a peer.
pub(super) fn claims_to_be_peer(topology: &Topology) -> Rule {
    to_vxlan_port(topology).when_in_set(IpFields::of(topology.underlay.addr).source, VTEPS)
}

/// The tag of the peer that has a packet's source address. For any other address, the rule stops here.
pub(super) fn tag_of_peer(topology: &Topology) -> Expression {
    Expression::from(IpFields::of(topology.underlay.addr).source).lookup(TAGS)
}

/// Matches the part of [`Destination::Tunnel`] that carries frames.
pub(super) fn to_own_network(topology: &Topology) -> Rule {
    to_tunnel_address(topology).when_in_set(Field::VxlanVni, VNIS)
}

fn to_tunnel_address(topology: &Topology) -> Rule {
    let addr = topology.underlay.addr;
    to_vxlan_port(topology).when(IpFields::of(addr).destination, addr)
}

/// The sources behind our own devices. Returns nothing for the others, which each checkpoint
/// recognises in its own way.
pub(super) fn own_device(source: Source) -> Vec<Rule> {
    let from_gateway = Rule::new().when(Field::IifName, GATEWAY_BRIDGE);

    match source {
        // The source guard has checked that the address belongs to the device behind the bridge.
        Source::Workload => IpFields::BOTH
            .map(|ip| {
                from_gateway
                    .clone()
                    .when_in_set(ip.source, ip.name(WORKLOADS))
            })
            .to_vec(),
        Source::InternalWorkload => vec![from_gateway],
        Source::RoutingMesh => vec![Rule::new().when(Field::IifName, INGRESS_DEVICE)],
        Source::DataPlane
        | Source::Peer
        | Source::HostProcess
        | Source::Neighbour
        | Source::Impostor => Vec::new(),
    }
}

/// Tunnel packets that arrive where those of their sender can: on an interface that leads to our
/// tunnel address, or on the one through which the sender is routed.
pub(super) fn arriving_from_peer(topology: &Topology) -> Vec<Rule> {
    let claimed = claims_to_be_peer(topology);

    let mut rules = Vec::new();
    for device in &topology.underlay.tunnel_devices {
        rules.push(claimed.clone().when(Field::IifName, device.as_str()));
    }

    // The reverse path check passes everything on the loopback device.
    let not_looped_back = claimed.unless(Field::IifName, "lo");
    rules.push(not_looped_back.unless(Field::ReversePath, 0_u32));
    rules
}

/// The routing mesh passes replies for `::1` to the loopback device. Those that conntrack does not
/// know keep their address, and would be routed on from there.
pub(super) fn unknown_reply_to_loopback() -> Rule {
    Rule::new().when(Field::Ip6Destination, LOOPBACK_CLIENT)
}

pub(super) fn destination(destination: Destination, topology: &Topology) -> Vec<Rule> {
    let tunnel_ip = IpFields::of(topology.underlay.addr);
    let to_vxlan_port = to_vxlan_port(topology);
    let to_own_device = Rule::new().when(own_group(Field::OifGroup), group());

    match destination {
        Destination::Tunnel => vec![
            to_own_network(topology),
            to_tunnel_address(topology).when(Field::VxlanFlags, probe_rules::PATH_MTU_FLAGS),
        ],
        Destination::TunnelSocket => tunnel_sockets(topology),
        Destination::ForeignVxlan => vec![to_vxlan_port],
        // Behind NAT, a peer receives tunnel packets at an address other than its VTEP.
        Destination::PeerTunnel => {
            vec![to_vxlan_port.when_in_set(tunnel_ip.destination, tunnel_ip.name(HOSTS))]
        }
        Destination::PresenceProbe => vec![presence::probes(topology)],
        Destination::ClusterPort => cluster_ports(topology),
        Destination::Loopback => IpFields::BOTH
            .map(|ip| Rule::new().when_in_network(ip.destination, ip.loopback()))
            .to_vec(),
        Destination::NeighbourDiscovery => vec![Rule::new().when_between(
            Field::Icmp6Type,
            NEIGHBOUR_SOLICITATION,
            NEIGHBOUR_ADVERTISEMENT,
        )],
        Destination::Broadcast => vec![Rule::new().unless(Field::RouteOfDestination, Field::LOCAL)],
        Destination::PublishedPort => {
            vec![to_own_device.when_any_bit(Field::CtStatus, Field::DNAT)]
        }
        Destination::Dnat => vec![Rule::new().when_any_bit(Field::CtStatus, Field::DNAT)],
        Destination::Workload => [GATEWAY_LINKS, GATEWAY_BRIDGE]
            .map(|device| Rule::new().when(Field::OifName, device))
            .to_vec(),
        Destination::HostRoute => along_host_routes(topology),
        Destination::RemovedWorkload => replies_to_removed_workloads(topology),
        Destination::Overlay => {
            let mut rules = vec![to_own_device];
            rules.extend(to_tunnel_ports(topology));
            rules.extend(tap_devices(topology, Field::OifName));
            rules.extend(stray_mesh_requests(topology));
            rules
        }
        Destination::Container => vec![to_containers(topology)],

        // These are whatever remains at their checkpoint.
        Destination::Host
        | Destination::Outside
        | Destination::LimitedPort
        | Destination::LoopbackPort => vec![Rule::new()],
    }
}

/// A port is the other end of a veth pair, and has the group of those. So has the host's uplink, if the
/// host is itself a workload of another swarm.
fn to_tunnel_ports(topology: &Topology) -> Option<Rule> {
    topology.user_space_networks().next()?;

    let other_ends = netlink::ownership().group().in_other_namespaces();
    let rule = Rule::new()
        .when(Field::OifGroup, u32::from(other_ends))
        .when(Field::OifName, TUNNEL_LINKS);
    Some(rule)
}

/// Matches the TAP devices of virtual machines, which belong to other programs. `None` if there is
/// none.
pub(super) fn tap_devices(topology: &Topology, device: Field) -> Option<Rule> {
    (topology.census.host_taps > 0).then(|| Rule::new().when_in_set(device, TAPS))
}

/// The kernel's socket receives at every address of the host, including broadcast addresses. The
/// socket of the probes has the next port. So do those of the user-space data plane, which have no route.
fn tunnel_sockets(topology: &Topology) -> Vec<Rule> {
    let to_any_address = to_vxlan_port(topology)
        .when_in_set(Field::VxlanVni, VNIS)
        .unless(Field::RouteOfDestination, Field::UNICAST);

    let probes = probe_rules::socket_addr(topology);
    let to_probes = to_udp_port(Rule::new(), probes.port())
        .when(IpFields::of(probes.ip()).destination, probes.ip());
    vec![to_any_address, to_probes]
}

fn cluster_ports(topology: &Topology) -> Vec<Rule> {
    let port = Expression::concat([Field::L4Protocol, Field::TransportDestination]);
    let to_port = Rule::new().when_in_set(port, CLUSTER_PORTS);

    let mut rules = vec![
        to_vxlan_port(topology),
        to_port
            .clone()
            .when(Field::RouteOfDestination, Field::LOCAL),
    ];
    for ip in IpFields::BOTH {
        rules.push(to_port.clone().when_in_set(ip.destination, ip.name(HOSTS)));
    }
    rules
}

/// Everything else that is routed to a workload's link has its address on the gateway bridge.
///
/// This also matches replies. Otherwise a neighbour could send a request with a forged overlay address
/// to a published port, and the reply would enter that network.
fn along_host_routes(topology: &Topology) -> Vec<Rule> {
    let mut rules = Vec::new();
    for ip in topology.gateway.ip_versions() {
        let rule = Rule::new()
            .when(Field::OifName, GATEWAY_LINKS)
            .unless_in_network(ip.destination, topology.gateway.own(ip.version));
        rules.push(rule);
    }
    rules
}

/// The route to a workload is deleted with it, so these would follow the host's default route.
fn replies_to_removed_workloads(topology: &Topology) -> Vec<Rule> {
    let mut rules = Vec::new();
    for ip in topology.gateway.ip_versions() {
        let rule = Rule::new()
            .when_in_network(ip.destination, topology.gateway.own(ip.version))
            .when_any_bit(Field::CtStatus, Field::SNAT)
            .when(Field::CtDirection, Field::REPLY);
        rules.push(rule);
    }
    rules
}

/// While the ingress device is missing or being replaced, requests for workloads on other hosts follow the
/// host's default route, and would leave it unencrypted.
fn stray_mesh_requests(topology: &Topology) -> impl Iterator<Item = Rule> {
    topology.gateway.ip_versions().iter().map(|ip| {
        Rule::new()
            .when_in_network(ip.destination, mesh_network(ip.version))
            .when_any_bit(Field::CtStatus, Field::DNAT)
    })
}

/// Every bridge leads to containers unless it is known to lead to other machines. So one that an
/// engine has just created is closed before the data plane has seen it.
fn to_containers(topology: &Topology) -> Rule {
    let mut rule = Rule::new().when(Field::OifKind, "bridge");
    for (name, bridge) in &topology.underlay.bridges {
        if *bridge == Bridge::Machines {
            rule = rule.unless(Field::OifName, name.as_str());
        }
    }
    rule
}

/// The link's group, without the bit that flips just before a link is deleted, so that a link on
/// its way out still matches our rules.
fn own_group(field: Field) -> Expression {
    let deleted = netlink::ownership().group().for_deletion();
    Expression::from(field).masked(!(u32::from(deleted) ^ group()))
}

fn group() -> u32 {
    netlink::ownership().group().into()
}

/// Adds the sets that the conditions refer to.
pub(super) fn add_sets(table: &mut Table, topology: &Topology) {
    table
        .set(VNIS, vnis())
        .set(TAPS, Set::keys([Type::DeviceName]));
    if let Some(ingress) = &topology.ingress {
        add_network(table, &ingress.network);
    }

    // A host that has been replaced may still be listed with the address that this one has now.
    let vteps = topology
        .peers
        .values()
        .map(|peer| peer.vtep)
        .filter(|vtep| *vtep != topology.underlay.addr);
    let tunnel_ip = IpFields::of(topology.underlay.addr);
    table.set(VTEPS, tunnel_ip.set_of(vteps.clone()));

    // Linux 6.1 cannot use a map as a set, so this one cannot replace `VTEPS`.
    let mut tags = Set::map([tunnel_ip.address_type], [Type::Integer]);
    for vtep in vteps.filter(|vtep| tunnel_ip.matches(*vtep)) {
        tags = tags.entry(vtep, peer_tags::tag(vtep));
    }
    table.set(TAGS, tags.with_fixed_size());

    let next_port = PortKey::new(Protocol::Udp, probe_rules::socket_addr(topology).port());
    let mut ports = Set::keys([Type::Protocol, Type::Port]);
    for port in topology.control_ports.iter().chain([&next_port]) {
        ports = ports.member(port_key(*port));
    }
    if let Some(port) = topology.valid_gro_port() {
        ports = ports.member(port_key(PortKey::new(Protocol::Udp, port)));
    }
    table.set(CLUSTER_PORTS, ports);

    for ip in IpFields::BOTH {
        table.set(ip.name(HOSTS), ip.set_of(topology.host_addresses()));
        table.set(ip.name(WORKLOADS), ip.set_of([]));
    }
}

pub(super) fn add_network(table: &mut Table, network: &OverlayNetwork) {
    table.extend_set(VNIS, vnis().member(network.vni));
}

/// Adds a namespace's TAP devices, and its gateway addresses unless it is internal.
pub(super) fn add_namespace(table: &mut Table, topology: &Topology, namespace: &LocalNamespace) {
    let taps = namespace
        .workloads
        .iter()
        .filter_map(|workload| workload.tap.as_ref());
    for tap in taps.filter(|tap| tap.jail.is_none()) {
        table.extend_set(
            TAPS,
            Set::keys([Type::DeviceName]).member(tap.device.as_str()),
        );
    }

    if !namespace.is_internal() {
        for ip in IpFields::BOTH {
            let addresses = topology.addresses_on_bridge(namespace, ip.version);
            table.set(ip.name(WORKLOADS), ip.set_of(addresses));
        }
    }
}

fn vnis() -> Set {
    Set::keys([Type::Vni]).with_fixed_size()
}

pub(super) const VNIS: &str = "vnis";
const VTEPS: &str = "vteps";
const TAGS: &str = "tags";
const TAPS: &str = "taps";
const CLUSTER_PORTS: &str = "cluster-ports";
pub(super) const HOSTS: &str = "hosts";
const WORKLOADS: &str = "workloads";
