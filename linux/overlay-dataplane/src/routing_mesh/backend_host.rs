//! Rules of the backend host: a local workload gets the connection, and its replies return through the
//! ingress host. Also the rules of ports in host mode, for which the host of the workload is both, and
//! the chain that both hosts need: `drop-untranslated`.

use std::net::{IpAddr, SocketAddr};

use overlay_core::MacAddr;
use overlay_lb::Protocol;
use overlay_linux::nft::{
    BaseChain, Chain, Expression, Field, Hook, NatTarget, Rule, Statement, Table, Verdict,
    VerdictMapRef, WritableField,
};

use crate::{
    direct_workloads,
    ip_fields::IpFields,
    link_names::{GATEWAY_BRIDGE, INGRESS_DEVICE},
    links::ingress_mac,
    mark, mesh_addresses,
    topology::{IngressNetwork, LocalWorkload, Topology},
    underlay::Underlay,
};

pub(super) fn add_chains(table: &mut Table, state: &Topology, underlay: &Underlay, ip: IpFields) {
    let mut backend = Chain::regular();
    let ingress = state
        .ingress
        .as_ref()
        .filter(|_| !direct_workloads::serve_all_connections(state, ip.version));
    if let Some(mark) = ingress.and_then(mark_connection) {
        let key = Expression::concat([Field::L4Protocol, Field::TransportDestination]);
        let by_port = Statement::VerdictMap {
            key,
            map: VerdictMapRef::Named("backends".into()),
        };
        backend.rules.extend([mark, Rule::new().then(by_port)]);
        table.chain("mark-replies", mark_replies());
    }
    table
        .chain("backend", backend)
        .chain("drop-untranslated", drop_untranslated(underlay));
}

/// The port that stands for a published port between hosts if the ingress host does not select the
/// workload. Except for 32768 it differs, so that a host's firewall rule for the published port affects
/// only connections that enter at that host.
pub(super) const fn internal_port(published: u16) -> u16 {
    match published ^ 0x8000 {
        0 => published,
        port => port,
    }
}

/// Stores the ingress host of a new connection in its mark; `None` if there is no other host.
fn mark_connection(ingress: &IngressNetwork) -> Option<Rule> {
    let marks: Vec<(MacAddr, u32)> = ingress
        .peers
        .values()
        .filter_map(|peer| {
            Some((
                ingress_mac(peer.address)?,
                mark::of_host(peer.address, ingress.address)?,
            ))
        })
        .collect();
    let sender = Expression::from(Field::EtherSource);
    (!marks.is_empty()).then(|| Rule::new().set(WritableField::CtMark, sender.map(marks)))
}

/// Each reply gets the mark of its connection.
fn mark_replies() -> Chain {
    let reply = Rule::new()
        .when(
            Expression::from(Field::CtMark).masked(mark::MASK),
            mark::BASE,
        )
        .when(Field::CtDirection, Field::REPLY)
        .when(Field::IifName, GATEWAY_BRIDGE);
    Chain::base(BaseChain::filter(Hook::Prerouting, -150))
        .rule(reply.set(WritableField::Mark, Field::CtMark))
}

/// A port in host mode.
pub(super) struct HostPortRule {
    protocol: Protocol,
    published: u16,
    /// The workload and its port.
    target: SocketAddr,
}

impl HostPortRule {
    /// The ports that are published on this host only. `own` is the number of this host.
    pub(super) fn list(state: &Topology, own: u32, ip: IpFields) -> Vec<Self> {
        let ports = state
            .workloads
            .values()
            .flat_map(|workload| workload.host_ports.iter().map(move |port| (workload, port)));
        let ports = ports.filter_map(|(workload, port)| {
            let address = workload_address(state, workload, port.protocol, own, ip)?;
            let target = SocketAddr::new(address, port.target);
            Some(Self {
                protocol: port.protocol,
                published: port.published,
                target,
            })
        });
        ports.collect()
    }

    /// Selects the packets to this port.
    pub(super) fn select(&self, rule: Rule) -> Rule {
        rule.when(Field::L4Protocol, self.protocol.number())
            .when(Field::TransportDestination, self.published)
    }

    /// Leads the packets to this port to the workload.
    pub(super) fn translate(&self, rule: Rule) -> Rule {
        self.select(rule)
            .then(Statement::DestinationNat(NatTarget::socket(self.target)))
    }
}

/// The workload's address for connections that enter at this host, whose number is `own`. Datagrams go
/// to the address on the gateway bridge, because programs answer them from there, whatever address
/// they were sent to.
fn workload_address(
    state: &Topology,
    workload: &LocalWorkload,
    protocol: Protocol,
    own: u32,
    ip: IpFields,
) -> Option<IpAddr> {
    if protocol != Protocol::Udp
        && state
            .mesh_subnets(ip.version)
            .contains_key(&workload.bridge_addr)
    {
        return Some(mesh_addresses::workload_address(
            workload.bridge_addr,
            own,
            ip.version,
        ));
    }
    state
        .gateway
        .interface(workload.bridge_addr, ip.version)
        .map(|net| net.addr())
}

/// Drops packets to published ports that were not translated. Without this rule the kernel would
/// refuse the connection while the rules are being changed; so the client sends its packet again.
fn drop_untranslated(underlay: &Underlay) -> Chain {
    let devices = underlay.devices.iter().map(String::as_str);
    let new_connection = Rule::new()
        .when_any_bit(Field::CtState, Field::NEW)
        .when(Field::IifName, INGRESS_DEVICE);
    let in_tunnel = Rule::new().when_any_bit(Field::CtState, Field::UNTRACKED);
    Chain::base(BaseChain::filter(Hook::Input, 0))
        .rule(in_tunnel.verdict(Verdict::Accept))
        .rule(new_connection.verdict(Verdict::Drop))
        .rule(
            to_published_port(Rule::new())
                .when_in(Field::IifName, devices)
                .verdict(Verdict::Drop),
        )
}

/// Packets of workloads.
pub(super) fn from_gateway_bridge() -> Rule {
    Rule::new().when(Field::IifName, GATEWAY_BRIDGE)
}

/// Packets to ports that are published on all hosts.
pub(super) fn to_published_port(rule: Rule) -> Rule {
    rule.when_in_set(
        Expression::concat([Field::L4Protocol, Field::TransportDestination]),
        "ports",
    )
}
