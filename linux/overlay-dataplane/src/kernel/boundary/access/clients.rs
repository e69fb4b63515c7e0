//! Enforces `allow_from`, which limits who may connect to a workload over its overlay networks.
//!
//! ```text
//!   senders-eth0   MAC address . address  → accept, the chain of its ports, or the refusal
//!   clients-eth0   address                → the same for replies; only the allowed clients
//! ```
//!
//! The chains depend only on the policy. When endpoints come and go, only elements change.
//!
//! The key includes the MAC address because an IP address alone can be borrowed. A routing workload may
//! send from any address that its own host believes to be unassigned, and this host's tables may still
//! list a client whose address has since been reused.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use overlay_linux::nft::{
    BaseChain, Chain, ElementData, Expression, Field, Hook, Rule, Ruleset, Set, Table, TableKey,
    Type, Value, Verdict,
};

use super::{
    audit,
    matches::{accept_ports, dispatch, from_own_addresses, replies, request_filter},
    refusal,
    tally::{Path, TABLE},
};
use crate::{
    AllowList, LinkName, PortRange,
    kernel::boundary::{classify, policy::Destination},
    model::{
        ip_fields::IpFields,
        tables::{self, Members},
        topology::{LocalNamespace, Mode, ProtectedInterface, Topology},
    },
};

pub(super) fn add_chains(
    table: &mut Table,
    topology: &Topology,
    namespace: &LocalNamespace,
    mode: Mode,
) {
    if namespace.protected_in(mode).next().is_none() {
        return;
    }

    let mut requests = request_filter(Verdict::Goto(ARRIVING_REPLIES.to_owned()));
    table.chain(
        ARRIVING_REPLIES,
        arriving_replies(topology, namespace, mode),
    );
    for rule in classify::destination(Destination::NeighbourDiscovery, topology) {
        requests.rules.push(rule.verdict(Verdict::Accept));
    }

    // Connections with DNAT came in through a published port, and are not our concern. Their replies
    // can appear to leave through an overlay interface here, because they are rerouted after this hook.
    let without_dnat = Expression::from(Field::CtStatus).masked(Field::DNAT);
    let mut reply_rules = Vec::new();

    for protected in namespace.protected_in(mode) {
        let name = protected.interface.name.as_str();
        add_interface(table, protected);

        let arriving = Rule::new().when(Field::IifName, name);
        requests.rules.push(arriving.goto(format!("from-{name}")));

        let of_server = Rule::new().when(Field::OifName, name);
        reply_rules.push(refusal::reset_forgotten(&of_server));

        let leaving = replies()
            .when(Field::OifName, name)
            .when(without_dnat.clone(), 0_u32);
        reply_rules.push(leaving.goto(format!("to-{name}")));
    }

    table.chain("allow-from", requests);
    for (name, hook) in [
        ("replies", Hook::Output),
        ("replies-forwarded", Hook::Forward),
    ] {
        let chain = Chain {
            base: Some(BaseChain::filter(hook, 0)),
            rules: reply_rules.clone(),
        };
        table.chain(name, chain);
    }
}

/// Accepts the replies to the workload's own connections, unless a neighbour has forged them.
///
/// Conntrack ignores the interface, so a neighbour could send from an outside address and pose as a
/// server that the workload has contacted. Such a packet gives itself away by its destination, which is
/// the workload's address on the gateway bridge.
fn arriving_replies(topology: &Topology, namespace: &LocalNamespace, mode: Mode) -> Chain {
    let mut chain = Chain::regular();

    for protected in namespace.protected_in(mode) {
        let name = protected.interface.name.as_str();
        for ip in topology.gateway.ip_versions() {
            let on_bridge = topology
                .gateway
                .interface(namespace.bridge_addr, ip.version);
            let forged = Rule::new()
                .when(ip.destination, on_bridge.addr())
                .when(Field::IifName, name);
            chain.rules.push(forged.goto(format!("from-{name}")));
        }
    }
    chain.rule(Rule::new().verdict(Verdict::Accept))
}

fn add_interface(table: &mut Table, protected: ProtectedInterface<'_>) {
    let name = &protected.interface.name;
    let refuse = refusal::rule(table, Path::Overlay, protected.mode);

    let mut from = Chain::regular();
    let mut to = Chain::regular();
    for ip in IpFields::BOTH {
        let [senders, clients] = add_maps(table, name, ip);
        let sender = Expression::concat([Field::EtherSource, ip.source]);
        from.rules.push(dispatch(Rule::new(), sender, senders));
        to.rules.push(dispatch(Rule::new(), ip.client, clients));
    }

    // The workload's own multicast loops back without a MAC address. Unlike a forgery, it has been
    // confirmed by conntrack on its way out.
    let looped = Rule::new()
        .when_between(Field::PacketType, Field::BROADCAST, Field::MULTICAST)
        .when_any_bit(Field::CtStatus, Field::CONFIRMED);
    for own in from_own_addresses(&looped, protected.interface) {
        from.rules.push(own.verdict(Verdict::Accept));
    }

    // A sender that is in neither map belongs to no endpoint that we know of.
    let refuse_unknown = refusal::rule(table, Path::UnknownSender, protected.mode);
    let from = from.rule(refuse_unknown);
    table
        .chain(format!("from-{name}"), from)
        .chain(format!("to-{name}"), to.rule(refuse.clone()));

    for (ports, chain_name) in Verdicts::new(protected.clients, name).chains {
        let mut chain = Chain::regular();
        for range in ports {
            chain.rules.push(accept_ports(Rule::new(), Some(range)));
        }

        // A client that is limited to some ports may still use ICMP.
        let ping = Rule::new().when_in(Field::L4Protocol, [classify::ICMP, classify::ICMPV6]);
        chain.rules.push(ping.verdict(Verdict::Accept));
        chain.rules.push(refuse.clone());
        table.chain(chain_name, chain);
    }
}

/// Adds map elements for the `members` of an interface's network, skipping those that `except` has too.
/// The cost is proportional to the difference between the two.
pub(crate) fn add_client_elements(
    ruleset: &mut Ruleset,
    protected: ProtectedInterface<'_>,
    members: &Members,
    except: &Members,
) {
    let changed: BTreeSet<_> = members
        .changed_keys(except)
        .into_iter()
        .map(|(ip, _)| *ip)
        .collect();
    if changed.is_empty() {
        return;
    }

    let table = ruleset.table(TableKey::inet(TABLE));
    audit::add_in_mode(table, protected.mode, |table| {
        add_elements(table, protected, members, changed);
    });
}

fn add_elements(
    table: &mut Table,
    protected: ProtectedInterface<'_>,
    members: &Members,
    changed: BTreeSet<IpAddr>,
) {
    let name = &protected.interface.name;
    let verdicts = Verdicts::new(protected.clients, name);
    let refuse = refusal::verdict(Path::Overlay);

    for addr in changed {
        let [senders, clients] = add_maps(table, name, IpFields::of(addr));

        for (mac, member) in tables::members_with_ip(members, addr) {
            let allowed = member
                .service_name
                .as_deref()
                .and_then(|name| verdicts.by_service.get(name));

            // Denied members have an element too, so that they can be told apart from unknown senders.
            let sender = Value::concat([mac.into(), addr.into()]);
            insert(table, &senders, sender, allowed.unwrap_or(&refuse));
            if let Some(verdict) = allowed {
                insert(table, &clients, addr.into(), verdict);
            }
        }
    }
}

/// The verdict for each service of a list. Services with the same ports share a chain.
struct Verdicts<'p> {
    by_service: BTreeMap<&'p str, Verdict>,
    chains: BTreeMap<BTreeSet<PortRange>, String>,
}

impl<'p> Verdicts<'p> {
    fn new(clients: &'p AllowList<String>, interface: &LinkName) -> Self {
        let mut ports: BTreeMap<&str, Vec<Option<PortRange>>> = BTreeMap::new();
        for entry in clients.entries() {
            ports.entry(&entry.peer).or_default().push(entry.ports);
        }

        let mut by_service = BTreeMap::new();
        let mut chains = BTreeMap::new();
        for (service, ports) in ports {
            // One entry without ports allows them all.
            let verdict = match ports.into_iter().collect::<Option<BTreeSet<_>>>() {
                Some(ports) => {
                    let next_name = format!("ports-{interface}-{}", chains.len());
                    Verdict::Goto(chains.entry(ports).or_insert(next_name).clone())
                }
                None => Verdict::Accept,
            };
            by_service.insert(service, verdict);
        }
        Self { by_service, chains }
    }
}

/// Adds the two maps if they are missing, and returns their names.
fn add_maps(table: &mut Table, interface: &LinkName, ip: IpFields) -> [String; 2] {
    let maps = [
        ("senders", vec![Type::Ether, ip.address_type]),
        ("clients", vec![ip.address_type]),
    ];
    maps.map(|(kind, key)| {
        let name = ip.name(&format!("{kind}-{interface}"));
        table
            .sets
            .entry(name.clone())
            .or_insert_with(|| Set::verdicts(key));
        name
    })
}

fn insert(table: &mut Table, map: &str, key: Value, verdict: &Verdict) {
    if let Some(map) = table.sets.get_mut(map) {
        map.elements
            .insert(key, ElementData::Verdict(verdict.clone()));
    }
}

const ARRIVING_REPLIES: &str = "arriving-replies";
