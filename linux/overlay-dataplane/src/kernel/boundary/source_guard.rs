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

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use ipnet::IpNet;
use overlay_linux::{
    link::IpVersion,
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
    LinkName, MacAddr, Vni,
    kernel::{
        host_access,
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
            port_name, tunnel_name, user_space_tunnels,
        },
        tables::{self, RemoteEndpoints, Tables},
        topology::{LocalNamespace, Topology},
    },
};

/// The guards of all devices that exist. They are kept as data, so that a change builds only the
/// chains that differ.
#[derive(Debug)]
pub(crate) struct SourceGuards(BTreeMap<LinkName, Option<Guard>>);

/// What may enter through one device. A device without a guard passes nothing to the kernel.
#[derive(Debug, Eq, PartialEq)]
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

impl SourceGuards {
    /// Without a finisher, all devices stay closed.
    pub(crate) fn new(
        topology: &Topology,
        indexes: &LinkIndexes,
        finisher: Option<Finisher>,
    ) -> Self {
        // Only the user-space data plane reads these.
        let mut guards: BTreeMap<_, _> = user_space_tunnels(topology)
            .map(|(_, _, device)| (port_name(&device), None))
            .collect();

        for workload in topology.workloads.values() {
            for overlay in topology.interfaces(workload) {
                let device = overlay_link_name(&workload.netns, overlay.interface);
                let vni = overlay.network.vni;
                let mac = overlay.interface.mac;

                let link = indexes.of(&tunnel_name(vni)).and(indexes.of(&device));
                let guard = finisher.zip(link).map(|(finisher, link)| Guard {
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
                guards.insert(device, guard);
            }
        }

        for namespace in topology.namespaces.values() {
            let device = gateway_link_name(&namespace.netns);
            let guard = finisher.zip(indexes.of(&device)).map(|(finisher, link)| {
                Guard::on_gateway_bridge(topology, namespace, finisher, link)
            });
            guards.insert(device, guard);
        }

        // The host can have routes into an overlay network through a workload, so replies from that
        // network arrive on the gateway link with overlay sources. This opens no way into the host:
        // the checkpoints do not know these sources as workloads, and accept only replies from
        // them.
        for (dest, route) in host_access::routes(topology) {
            let ip = IpFields::of(dest.addr());
            let reply = Rule::new()
                .when_in_network(ip.source, dest)
                .when(ip.destination, topology.gateway.own(ip.version).addr());
            if let Some(Some(guard)) = guards.get_mut(&gateway_link_name(&route.namespace.netns)) {
                guard.host_replies.push(reply);
            }
        }

        // A chain on a missing device would make the kernel reject the host's entire ruleset.
        guards.retain(|device, _| indexes.of(device).is_some());
        Self(guards)
    }

    /// Adds the chains, except for those that `except` has too.
    pub(crate) fn add_chains(&self, ruleset: &mut Ruleset, except: Option<&Self>) {
        let table = ruleset.table(switch::table());
        for (device, guard) in &self.0 {
            if except.is_some_and(|except| except.0.get(device) == Some(guard)) {
                continue;
            }

            let mut chain = ingress_chain(device);
            if let Some(guard) = guard {
                chain.rules = guard.finisher.rules(guard.link, guard.mtu);

                let rules = guard.rules();
                table.chain(guard_chain_name(device), Chain { base: None, rules });
            }
            table.chain(format!("from-{device}"), chain);
        }
    }

    /// Adds the chains that take each frame from the finisher to the guard of its device.
    pub(crate) fn add_dispatch(&self, ruleset: &mut Ruleset, indexes: &LinkIndexes) {
        let mut by_link = Set::verdicts([Type::Mark]);
        for (device, guard) in &self.0 {
            if let Some(guard) = guard {
                by_link = by_link.verdict(guard.link, Verdict::Goto(guard_chain_name(device)));
            }
        }
        let table = ruleset.table(switch::table());
        table.set(GUARDS, by_link.with_fixed_size());

        let to_guard = Rule::new().then(Statement::VerdictMap {
            key: Field::Mark.into(),
            map: VerdictMapRef::Named(GUARDS.to_owned()),
        });
        let finisher = self.0.values().flatten().next().map(|guard| guard.finisher);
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

/// The addresses of the endpoints on other hosts, for each network. They
/// change often, so they are applied element by element.
#[derive(Debug)]
pub(crate) struct RemoteAddresses(BTreeMap<Vni, RemoteEndpoints>);

impl RemoteAddresses {
    pub(crate) fn new(topology: &Topology, tables: &Tables) -> Self {
        let networks = topology.overlays.iter();
        Self(
            networks
                .map(|(id, network)| (network.vni, tables.remote_of(id)))
                .collect(),
        )
    }

    /// Adds the elements, except for those that `except` has too. The cost depends on the
    /// difference between the two.
    pub(crate) fn add_elements(&self, ruleset: &mut Ruleset, except: Option<&Self>) {
        let none = RemoteEndpoints::default();
        for (vni, endpoints) in &self.0 {
            let known = except.and_then(|except| except.0.get(vni)).unwrap_or(&none);

            // Two endpoints have the same address while one replaces the other, so keep an element
            // for as long as any endpoint has its address.
            for addr in endpoints
                .changed_keys(known)
                .into_iter()
                .map(|key| key.ip)
                .collect::<BTreeSet<_>>()
            {
                if tables::remote_with_ip(endpoints, addr).next().is_some() {
                    add_address(ruleset.table(switch::table()), REMOTE, *vni, addr);
                }
            }
        }
    }
}

/// Adds what the chains of single devices refer to, and the chains of the tunnel devices.
pub(super) fn add_shared_chains(ruleset: &mut Ruleset, topology: &Topology, indexes: &LinkIndexes) {
    let table = ruleset.table(switch::table());
    for ip in IpFields::BOTH {
        table.set(ip.name(LOCAL), address_set(ip));
        table.set(ip.name(REMOTE), address_set(ip));
    }
    for workload in topology.workloads.values() {
        for link in topology.interfaces(workload) {
            for addr in multicast::with_link_local(link.interface.ips(), link.interface.mac) {
                add_address(table, LOCAL, link.network.vni, addr);
            }
        }
    }

    return_resets(table, topology, indexes);

    let unverified = deny(Rule::new().when(Field::Priority, UNVERIFIED));
    for network in topology.overlays.values() {
        let device = tunnel_name(network.vni);
        if indexes.of(&device).is_none() {
            continue;
        }

        // The first rule decides a peer's unicast frames. Answers to ARP and frames from user space have no tag.
        let deliver = switch::deliver(network.vni);
        let from_tunnel = ingress_chain(&device)
            .rule(count_decapsulated().then(deliver.clone()))
            .rule(unverified.clone())
            .rule(Rule::new().then(deliver))
            .rule(switch::flood(network.vni));
        table
            .chain(format!("from-{device}"), from_tunnel)
            .chain(routed_chain_name(network.vni), routed(network.vni))
            .chain(
                targets_chain_name(network.vni),
                advertised_targets(network.vni),
            );
    }

    // What is neither an echo nor a request for a workload goes to the checkpoints.
    let ingress = name(INGRESS_DEVICE);
    if let Some(index) = indexes.of(&ingress) {
        let mut from_tunnel = ingress_chain(&ingress)
            .rule(unverified)
            .rule(count_decapsulated());
        from_tunnel.rules.extend(echo::reflect(topology, index));
        from_tunnel.rules.extend(forwarding::from_tunnel());
        from_tunnel.rules.push(Rule::new().verdict(Verdict::Accept));
        table.chain(format!("from-{ingress}"), from_tunnel);
    }
}

/// With `br_netfilter`, the kernel does not route the reset for a rejected connection, but sends it out of
/// the bridge port that the packet came from. That is a lane of the finisher, which is otherwise one-way.
fn return_resets(table: &mut Table, topology: &Topology, indexes: &LinkIndexes) {
    let mut links = Set::map([Type::Ether], [Type::Device]);
    for namespace in topology.namespaces.values() {
        if let Some(index) = indexes.of(&gateway_link_name(&namespace.netns)) {
            links = links.entry(MacAddr::from_ipv4(namespace.bridge_addr), index);
        }
    }
    table.set(GATEWAY_LINKS, links);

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

fn guard_chain_name(device: &LinkName) -> String {
    format!("guard-{device}")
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
