//! The source guard, which keeps workloads from spoofing addresses. Each workload interface has a chain in the
//! host, out of the workload's reach, which sees exactly its frames as they leave the [finisher](super::finisher).
//!
//! | the frame's source, in IP, ARP and neighbour discovery | guarded, or on the gateway bridge | otherwise |
//! |---|---|---|
//! | the workload's own addresses | passes | passes |
//! | an address of another endpoint in the network | dropped | dropped |
//! | any other address | dropped | passes |
//!
//! A workload with an enforced `allow_to` is always guarded, and may send only to the addresses of endpoints.
//!
//! The MAC address must always be the workload's own.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use overlay_linux::{
    link::{IpVersion, RemoteEndpoint},
    nft::{
        BaseChain, Chain, ElementData, Expression, Field, Hook, Rule, Ruleset, Set, Statement,
        Table, Type, Value, Verdict, VerdictMapRef, WritableField,
    },
};

use super::{
    checkpoints::deny,
    classify::{ICMP, ICMPV6, NEIGHBOUR_ADVERTISEMENT, ROUTER_ADVERTISEMENT, UNVERIFIED},
    finisher::Finisher,
};
use crate::{
    LinkName, MacAddr, NetworkId, Vni,
    kernel::{
        link_indexes::LinkIndexes,
        multicast,
        probe_rules::echo,
        routing_mesh::{forwarding, mesh_network},
        switch::{self, LOCAL},
        tunnel_traffic::count_decapsulated,
    },
    model::{
        ip_fields::IpFields,
        link_names::{
            CHECKSUM_LANE, GSO_LANE, INGRESS_DEVICE, gateway_link_name, name, overlay_link_name,
            port_name, tunnel_name,
        },
        tables,
        topology::{DesiredState, LocalNamespace, OverlayNetwork, Topology},
    },
};

/// What may enter through one device. A device without a guard passes nothing to the kernel.
struct Guard {
    finisher: Finisher,
    /// The index of the device.
    link: u32,
    mtu: u16,
    mac: MacAddr,
    addresses: Vec<IpAddr>,
    /// What happens to a frame from one of these addresses.
    pass: Statement,
    /// The network whose unassigned addresses the workload may use too.
    may_route_in: Option<Vni>,
    /// The network in which the workload may only send to known endpoints.
    confined_to: Option<Vni>,
    /// Matches the workload's replies to the routing mesh, whose sources are mesh addresses.
    mesh_replies: Vec<Rule>,
    /// Matches the workload's replies to the host, whose sources are overlay addresses.
    host_replies: Vec<Rule>,
}

/// Adds the guards of a namespace's devices, and its addresses. `host_routes` are the destinations that the host
/// routes through it. Without a finisher, all devices stay closed.
pub(crate) fn add_guards(
    ruleset: &mut Ruleset,
    topology: &Topology,
    namespace: &LocalNamespace,
    indexes: &LinkIndexes,
    finisher: Option<Finisher>,
    host_routes: &[IpNet],
) {
    let table = ruleset.table(switch::table());

    for workload in &namespace.workloads {
        for overlay in topology.interfaces(workload) {
            let vni = overlay.network.vni;
            let mac = overlay.interface.mac;
            for addr in multicast::with_link_local(overlay.interface.ips(), mac) {
                add_address(table, LOCAL, vni, addr);
            }

            // A chain on a missing device would make the kernel reject the host's entire ruleset.
            let device = overlay_link_name(&workload.netns, overlay.interface);
            let Some(link) = indexes.of(&device) else {
                continue;
            };

            let finisher = finisher.filter(|_| switch::has_chains(overlay.network, indexes));
            let guard = finisher.map(|finisher| Guard {
                finisher,
                link,
                mtu: topology.mtu_of(overlay.network),
                mac,
                addresses: overlay
                    .interface
                    .ips()
                    .chain([mac.link_local().into()])
                    .collect(),
                pass: switch::send(vni),
                may_route_in: workload.may_route().then_some(vni),
                confined_to: workload.is_confined().then_some(vni),
                mesh_replies: Vec::new(),
                host_replies: Vec::new(),
            });
            add_device(table, &device, guard);
        }
    }

    let device = gateway_link_name(&namespace.netns);
    if let Some(link) = indexes.of(&device) {
        let mac = MacAddr::from_ipv4(namespace.bridge_addr);
        table.set(GATEWAY_LINKS, gateway_links().entry(mac, link));

        let guard = finisher.map(|finisher| Guard {
            host_replies: host_replies(topology, host_routes),
            ..Guard::on_gateway_bridge(topology, namespace, finisher, link)
        });
        add_device(table, &device, guard);
    }
}

/// The host can have routes into an overlay network through a workload, so replies from that network arrive on
/// the gateway link with overlay sources. This opens no way into the host: the checkpoints do not know these
/// sources as workloads, and accept only replies from them.
fn host_replies(topology: &Topology, host_routes: &[IpNet]) -> Vec<Rule> {
    let replies = host_routes.iter().map(|dest| {
        let ip = IpFields::of(dest.addr());
        Rule::new()
            .when_in_network(ip.source, *dest)
            .when(ip.destination, topology.gateway.own(ip.version).addr())
    });
    replies.collect()
}

fn add_device(table: &mut Table, device: &LinkName, guard: Option<Guard>) {
    let mut chain = ingress_chain(device);
    if let Some(guard) = guard {
        chain.rules = guard.finisher.rules(guard.link, guard.mtu);

        if let Some(vni) = guard.may_route_in {
            table
                .chain(routed_chain_name(vni), routed(vni))
                .chain(targets_chain_name(vni), advertised_targets(vni));
        }

        let name = format!("guard-{device}");
        let rules = guard.rules();
        table
            .extend_set(
                GUARDS,
                guards().verdict(guard.link, Verdict::Goto(name.clone())),
            )
            .chain(name, Chain { base: None, rules });
    }
    table.chain(format!("from-{device}"), chain);
}

/// Adds the chains that take each frame from the finisher to the guard of its device.
fn add_dispatch(table: &mut Table, indexes: &LinkIndexes, finisher: Option<Finisher>) {
    table.set(GUARDS, guards());
    if let Some(finisher) = finisher {
        finisher.add_chain(table);
    }

    let to_guard = Rule::new().then(Statement::VerdictMap {
        key: Field::Mark.into(),
        map: VerdictMapRef::Named(GUARDS.to_owned()),
    });
    for (lane, first_rule) in [
        (CHECKSUM_LANE, None),
        (GSO_LANE, finisher.map(Finisher::finish_segments)),
    ] {
        let exit = name(lane.exit);
        if indexes.of(&exit).is_some() {
            let mut chain = ingress_chain(&exit);
            chain.rules.extend(first_rule);
            table.chain(format!("from-{exit}"), chain.rule(to_guard.clone()));
        }
    }
}

impl Guard {
    fn on_gateway_bridge(
        topology: &Topology,
        namespace: &LocalNamespace,
        finisher: Finisher,
        link: u32,
    ) -> Self {
        let mac = MacAddr::from_ipv4(namespace.bridge_addr);

        // An ICMP error sent as a mesh reply is passed by the entry host to whichever client it
        // quotes, even a client of another service. Block such errors if the workload is confined
        // and its port is not open to everyone anyway.
        let mut workloads = namespace.workloads.iter();
        let mut allowed = Rule::new();
        if workloads
            .any(|workload| workload.is_confined() && workload.access.publish_from.is_some())
        {
            allowed = allowed
                .unless(Field::L4Protocol, ICMP)
                .unless(Field::L4Protocol, ICMPV6);
        }

        let mut addresses = Vec::new();
        let mut mesh_replies = Vec::new();
        for ip in topology.gateway.ip_versions() {
            for addr in namespace.bridge_addresses() {
                addresses.push(topology.gateway.interface(addr, ip.version).addr());
            }
            for endpoint in namespace.mesh_endpoints() {
                let reply = allowed
                    .clone()
                    .when_in_network(ip.source, mesh_network(ip.version))
                    .when(Field::EtherDestination, endpoint.mac);
                mesh_replies.push(reply);
            }
        }
        addresses.push(mac.link_local().into());

        Self {
            finisher,
            link,
            mtu: topology.underlay.mtu,
            mac,
            addresses,
            pass: Statement::Verdict(forwarding::from_namespace(namespace)),
            may_route_in: None,
            confined_to: None,
            mesh_replies,
            host_replies: Vec::new(),
        }
    }

    /// Ordinary IPv4 packets come first, because they are the most frequent.
    fn rules(&self) -> Vec<Rule> {
        // The finisher's mark must not reach the host's routing rules.
        let unmarked = Rule::new().set(WritableField::Mark, 0_u32);
        let mut rules = vec![deny(unmarked.unless(Field::EtherSource, self.mac))];
        for reply in &self.mesh_replies {
            rules.push(reply.clone().then(self.pass.clone()));
        }
        rules.extend(
            self.confined_to
                .into_iter()
                .flat_map(deny_other_destinations),
        );
        rules.extend(self.pass_own(Field::IpSource, IpVersion::V4));

        rules.push(deny(Rule::new().unless(Field::ArpSenderMac, self.mac)));
        rules.extend(self.pass_own(Field::ArpSenderIp, IpVersion::V4));

        rules.extend(self.check_neighbour_discovery());
        rules.extend(self.pass_own(Field::Ip6Source, IpVersion::V6));
        for reply in &self.host_replies {
            rules.push(reply.clone().then(self.pass.clone()));
        }

        // What is left has a source that is not the workload's own. A router's frames get a second
        // check, which passes them unless the address belongs to another endpoint.
        rules.push(match self.may_route_in {
            Some(vni) => Rule::new().goto(routed_chain_name(vni)),
            None => deny(Rule::new()),
        });
        rules
    }

    fn pass_own(&self, source: Field, version: IpVersion) -> impl Iterator<Item = Rule> {
        self.own(version)
            .map(move |addr| Rule::new().when(source, addr).then(self.pass.clone()))
    }

    /// Neighbour discovery needs extra checks, because its messages can claim an address other than
    /// their source.
    fn check_neighbour_discovery(&self) -> Vec<Rule> {
        let mut for_other = Rule::new().when(Field::Icmp6Type, NEIGHBOUR_ADVERTISEMENT);
        for addr in self.own(IpVersion::V6) {
            for_other = for_other.unless(Field::NeighbourTarget, addr);
        }

        // No workload may send redirects. Only a router may advertise itself as one, or answer for
        // addresses other than its own.
        let mut rules = vec![deny(Rule::new().when(Field::Icmp6Type, REDIRECT))];
        match self.may_route_in {
            Some(vni) => rules.push(for_other.jump(targets_chain_name(vni))),
            None => {
                rules.push(deny(for_other));
                rules.push(deny(
                    Rule::new().when(Field::Icmp6Type, ROUTER_ADVERTISEMENT),
                ));
            }
        }
        rules
    }

    fn own(&self, version: IpVersion) -> impl Iterator<Item = IpAddr> {
        self.addresses
            .iter()
            .copied()
            .filter(move |addr| IpVersion::of(*addr) == version)
    }
}

/// Adds the addresses of a network's endpoints on other hosts, except for those that `except` has too. They
/// change often, so they belong to no fragment, and the cost depends on the difference between the two states.
pub(crate) fn add_remote_addresses(
    ruleset: &mut Ruleset,
    id: &NetworkId,
    state: &DesiredState,
    except: Option<&DesiredState>,
) {
    let vni_in = |state: &DesiredState| Some(state.topology.overlays.get(id)?.vni);
    let Some(vni) = vni_in(state) else {
        return;
    };
    let endpoints = state.tables.remote_of(id);
    let known = except
        .filter(|except| vni_in(except) == Some(vni))
        .map(|except| except.tables.remote_of(id))
        .unwrap_or_default();

    // Two endpoints have the same address while one replaces the other, so keep an element for as long as any
    // endpoint has its address.
    for RemoteEndpoint { ip, .. } in endpoints.changed_keys(&known) {
        if tables::remote_with_ip(&endpoints, *ip).next().is_some() {
            add_address(ruleset.table(switch::table()), REMOTE, vni, *ip);
        }
    }
}

/// Adds the chains of a network's tunnel.
pub(super) fn add_network(ruleset: &mut Ruleset, network: &OverlayNetwork, indexes: &LinkIndexes) {
    let vni = network.vni;
    let table = ruleset.table(switch::table());

    let device = tunnel_name(vni);
    if network.has_tunnel && indexes.of(&device).is_some() {
        // The first rule decides a peer's unicast frames. Answers to ARP and frames from user space have no tag.
        let deliver = switch::deliver(vni);
        let from_tunnel = ingress_chain(&device)
            .rule(count_decapsulated().then(deliver.clone()))
            .rule(deny_unverified())
            .rule(Rule::new().then(deliver))
            .rule(switch::flood(vni));
        table.chain(format!("from-{device}"), from_tunnel);
        close_port(table, &device, indexes);
    }
}

/// Only the user-space data plane reads the other end of its tunnel devices.
fn close_port(table: &mut Table, device: &LinkName, indexes: &LinkIndexes) {
    let port = port_name(device);
    if indexes.of(&port).is_some() {
        add_device(table, &port, None);
    }
}

fn deny_unverified() -> Rule {
    deny(Rule::new().when(Field::Priority, UNVERIFIED))
}

/// Adds what the chains of networks and workloads refer to, and the chains of the host's own devices.
pub(super) fn add_shared_chains(
    ruleset: &mut Ruleset,
    topology: &Topology,
    indexes: &LinkIndexes,
    finisher: Option<Finisher>,
) {
    let table = ruleset.table(switch::table());
    for ip in IpFields::BOTH {
        table.set(ip.name(LOCAL), address_set(ip));
        table.set(ip.name(REMOTE), address_set(ip));
    }
    add_dispatch(table, indexes, finisher);
    return_resets(table, indexes);

    // What is neither an echo nor a request for a workload goes to the checkpoints.
    let ingress = name(INGRESS_DEVICE);
    if let Some(index) = indexes.of(&ingress) {
        let mut from_tunnel = ingress_chain(&ingress)
            .rule(deny_unverified())
            .rule(count_decapsulated());
        from_tunnel.rules.extend(echo::reflect(topology, index));
        from_tunnel.rules.extend(forwarding::from_tunnel());
        from_tunnel.rules.push(Rule::new().verdict(Verdict::Accept));
        table.chain(format!("from-{ingress}"), from_tunnel);
        close_port(table, &ingress, indexes);
    }
}

/// With `br_netfilter`, the kernel does not route the reset for a rejected connection, but sends it out of
/// the bridge port that the packet came from. That is a lane of the finisher, which is otherwise one-way.
fn return_resets(table: &mut Table, indexes: &LinkIndexes) {
    table.set(GATEWAY_LINKS, gateway_links());

    let link = Expression::from(Field::EtherDestination).lookup(GATEWAY_LINKS);
    let reset = Rule::new()
        .when_any_bit(Field::TcpFlags, Field::RST)
        .then(Statement::Transmit(link));
    for entry in [CHECKSUM_LANE.entry, GSO_LANE.entry].map(name) {
        if indexes.of(&entry).is_some() {
            let chain = ingress_chain(&entry).rule(reset.clone());
            table.chain(format!("from-{entry}"), chain);
        }
    }
}

/// Passes frames whose source address belongs to no endpoint of the network.
fn routed(vni: Vni) -> Chain {
    let pass = switch::send(vni);

    // A dual-stack socket would report such a source as the IPv4 address.
    let mapped = IpNet::new_assert(Ipv4Addr::UNSPECIFIED.to_ipv6_mapped().into(), 96);
    let mut chain =
        Chain::regular().rule(deny(Rule::new().when_in_network(Field::Ip6Source, mapped)));

    for (source, ip) in [
        (Field::IpSource, IpFields::V4),
        (Field::ArpSenderIp, IpFields::V4),
        (Field::Ip6Source, IpFields::V6),
    ] {
        chain
            .rules
            .push(when_unassigned(vni, source, ip).then(pass.clone()));
    }

    // Other protocols have no addresses to check. The kernel has removed the first VLAN tag, but a
    // second one could hide a packet that the receiver unwraps.
    let mut other_protocol = Rule::new();
    for ether_type in ETHER_TYPES_WITH_ADDRESSES {
        other_protocol = other_protocol.unless(Field::EtherType, ether_type);
    }
    chain
        .rule(other_protocol.then(pass))
        .rule(deny(Rule::new()))
}

/// Drops unicast frames to addresses that belong to no endpoint. Broadcast and multicast frames are
/// harmless, because Linux does not route them.
fn deny_other_destinations(vni: Vni) -> [Rule; 2] {
    IpFields::BOTH.map(|ip| {
        let unassigned = when_unassigned(vni, ip.destination, ip);
        deny(
            unassigned
                .unless(Field::PacketType, Field::BROADCAST)
                .unless(Field::PacketType, Field::MULTICAST),
        )
    })
}

/// Drops neighbour advertisements for the addresses of endpoints.
fn advertised_targets(vni: Vni) -> Chain {
    let unassigned = when_unassigned(vni, Field::NeighbourTarget, IpFields::V6);
    Chain::regular()
        .rule(unassigned.verdict(Verdict::Return))
        .rule(deny(Rule::new()))
}

fn when_unassigned(vni: Vni, address: Field, ip: IpFields) -> Rule {
    let key = Expression::concat([Expression::from(vni), address.into()]);
    Rule::new()
        .unless_in_set(key.clone(), ip.name(LOCAL))
        .unless_in_set(key, ip.name(REMOTE))
}

fn add_address(table: &mut Table, set: &str, vni: Vni, addr: IpAddr) {
    let ip = IpFields::of(addr);
    let set = table
        .sets
        .entry(ip.name(set))
        .or_insert_with(|| address_set(ip));
    set.elements.insert(
        Value::concat([vni.into(), addr.into()]),
        ElementData::Nothing,
    );
}

/// All networks share these sets, so adding a network needs no new one.
fn address_set(ip: IpFields) -> Set {
    Set::keys([switch::VNI_TYPE, ip.address_type])
}

fn ingress_chain(device: &LinkName) -> Chain {
    let device = device.to_string();
    Chain::base(BaseChain::allow_list(
        Hook::Ingress { device },
        BEFORE_FILTER,
    ))
}

/// The guard of each link, by the index that the finisher has put into the mark.
fn guards() -> Set {
    Set::verdicts([Type::Mark]).with_fixed_size()
}

fn gateway_links() -> Set {
    Set::map([Type::Ether], [Type::Device])
}

fn routed_chain_name(vni: Vni) -> String {
    format!("routed-{vni}")
}

fn targets_chain_name(vni: Vni) -> String {
    format!("targets-{vni}")
}

const GATEWAY_LINKS: &str = "gateway-links";
const GUARDS: &str = "guards";
const REMOTE: &str = "remote";
/// Ahead of other programs' chains at the standard priority.
const BEFORE_FILTER: i32 = -10;

const REDIRECT: u8 = 137;
/// IPv4, ARP, IPv6, and the two kinds of VLAN tags.
const ETHER_TYPES_WITH_ADDRESSES: [u16; 5] = [0x0800, 0x0806, 0x86dd, 0x8100, 0x88a8];
