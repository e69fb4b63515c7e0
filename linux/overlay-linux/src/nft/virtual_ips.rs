//! DNAT rules that distribute the connections to a virtual IP (VIP) over its servers.
//!
//! ```text
//!   vips       virtual IP
//!   balanced   virtual IP                                   those with several servers
//!   counters   balanced VIP        → jump next-ADDRESS      ct mark set numgen inc mod SLOTS
//!                                                           or: ct mark set jhash saddr mod SLOTS
//!   servers    virtual IP . slot   → server                 some slots are empty
//!   refused    virtual IP                                   those with no server
//!   removed    former virtual IP
//! ```
//!
//! For round robin, the `rewrite` chain advances through the slots until it finds a server. The
//! rules therefore depend only on the number of slots (a power of two, at least 8), not on the
//! number of servers. Each VIP has its own counter, because with a shared one a client that
//! alternates between two services would reach only half of their servers.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use super::expression::Expression;
use super::field::{Field, WritableField};
use super::rule::{NatTarget, Reject, Rule, Statement, Verdict, VerdictMapRef};
use super::ruleset::{BaseChain, Chain, ElementData, Hook, Ruleset, Set, Table, TableKey};
use super::value::{Type, Value};

/// The servers of a virtual IP, and how a new connection selects one.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum VipServers {
    /// The servers take turns.
    RoundRobin(Vec<IpAddr>),
    /// The server of each slot. A hash of the client's address selects the slot, and is the same in
    /// all namespaces. `overlay-lb` computes such tables.
    ByClientAddress(Vec<IpAddr>),
    /// The address is no longer a virtual IP, so new connections are left alone. A TCP connection
    /// that conntrack does not know is reset, because no server is left that could do that.
    Removed,
}

impl From<Vec<IpAddr>> for VipServers {
    fn from(servers: Vec<IpAddr>) -> Self {
        Self::RoundRobin(servers)
    }
}

impl Ruleset {
    /// Builds the rules for a client's network namespace that send each new connection to a virtual
    /// IP to one of its [servers](VipServers), or refuse it if there are none. A plain list means
    /// round robin.
    ///
    /// Because DNAT happens on the client's side, servers see the client's real address. The tables
    /// are called `name`, and also serve the packets that the namespace forwards. Servers of the wrong
    /// IP version are ignored, and the rules may overwrite the conntrack mark of the connections that they handle.
    ///
    /// Without a server, TCP is reset. UDP goes to a closed port, so that only a connected socket gets an error.
    /// The namespace's own DNAT rules take precedence, if they have the standard priority.
    ///
    /// Existing connections keep their server. A UDP client that keeps sending stays with a removed
    /// server until its [conntrack entry](crate::conntrack) is deleted.
    ///
    /// The per-connection cost does not depend on the number of virtual IPs. For incremental
    /// changes, see [`virtual_ip_entries`](Self::virtual_ip_entries).
    ///
    /// ```no_run
    /// use std::{collections::BTreeMap, net::IpAddr};
    /// use overlay_linux::{netns::NetNs, nft::{Nft, Ruleset}};
    ///
    /// let web = IpAddr::from([10, 0, 1, 2]);
    /// let servers = vec![IpAddr::from([10, 0, 1, 3]), IpAddr::from([10, 0, 1, 4])];
    /// let rules = Ruleset::virtual_ips("vips", &BTreeMap::from([(web, servers)]));
    /// Nft::open_in(&NetNs::open("/run/netns/client")?)?.reconcile(&rules)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn virtual_ips(
        name: &str,
        servers: &BTreeMap<IpAddr, impl Clone + Into<VipServers>>,
    ) -> Self {
        let mut ruleset = Self::virtual_ip_entries(name, servers);
        for (key, table) in &mut ruleset.tables {
            let destination = if *key == TableKey::ip(name) {
                Field::IpDestination
            } else {
                Field::Ip6Destination
            };
            add_base_chains(table, destination);
        }
        ruleset
    }

    /// The part of [`virtual_ips`](Self::virtual_ips) that belongs to these virtual IPs. Pass the
    /// old and the new entries of changed, added and removed virtual IPs to
    /// [`Nft::update`](super::Nft::update). To add the first one of an IP version, or to remove the
    /// last one, apply the complete rules.
    ///
    /// When servers come and go, only elements of sets differ. A chain changes only with the number
    /// of slots: for round robin, when the number of servers crosses 1, 8, 16, 32 and so on.
    ///
    /// ```no_run
    /// use std::{collections::BTreeMap, net::IpAddr};
    /// use overlay_linux::nft::{Nft, Ruleset};
    ///
    /// let web = IpAddr::from([10, 0, 1, 2]);
    /// let first = IpAddr::from([10, 0, 1, 3]);
    /// let second = IpAddr::from([10, 0, 1, 4]);
    /// let old = BTreeMap::from([(web, vec![first])]);
    /// let new = BTreeMap::from([(web, vec![first, second])]);
    ///
    /// let mut nft = Nft::open()?;
    /// nft.reconcile(&Ruleset::virtual_ips("vips", &old))?;
    /// nft.update(
    ///     &Ruleset::virtual_ip_entries("vips", &old),
    ///     &Ruleset::virtual_ip_entries("vips", &new),
    /// )?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn virtual_ip_entries(
        name: &str,
        servers: &BTreeMap<IpAddr, impl Clone + Into<VipServers>>,
    ) -> Self {
        let mut ruleset = Self::default();
        for (vip, servers) in servers {
            let (key, address_type) = match vip {
                IpAddr::V4(_) => (TableKey::ip(name), Type::Ipv4),
                IpAddr::V6(_) => (TableKey::ip6(name), Type::Ipv6),
            };
            let table = ruleset.table(key);
            if table.sets.is_empty() {
                add_sets(table, address_type);
            }

            add_virtual_ip(table, *vip, servers.clone().into());
        }
        ruleset
    }
}

fn add_sets(table: &mut Table, address: Type) {
    table
        .set("vips", Set::keys([address]))
        .set("balanced", Set::keys([address]))
        .set("counters", Set::verdicts([address]))
        .set("servers", Set::map([address, Type::Mark], [address]))
        .set("refused", Set::keys([address]))
        .set("removed", Set::keys([address]));
}

fn add_virtual_ip(table: &mut Table, vip: IpAddr, servers: VipServers) {
    let is_hashed = matches!(servers, VipServers::ByClientAddress(_));
    let (VipServers::RoundRobin(mut servers) | VipServers::ByClientAddress(mut servers)) = servers
    else {
        insert(table, "removed", vip.into(), ElementData::Nothing);
        return;
    };
    servers.retain(|server| server.is_ipv4() == vip.is_ipv4());

    // Round robin rounds the number of slots up. That number is part of a rule, and replacing the
    // rule restarts its counter, so it should not change with every server.
    let slots = if is_hashed {
        servers.len().max(1)
    } else {
        servers.len().next_power_of_two().max(MIN_SLOTS)
    };

    for (index, server) in servers.iter().enumerate() {
        // Spread the servers evenly, so that any `MIN_SLOTS` consecutive slots contain at least one.
        let slot = u32::try_from(index * slots / servers.len()).unwrap_or(u32::MAX);
        let key = Value::concat([Value::from(vip), slot.into()]);
        insert(table, "servers", key, ElementData::Value((*server).into()));
    }

    insert(table, "vips", vip.into(), ElementData::Nothing);
    if servers.len() > 1 {
        insert(table, "balanced", vip.into(), ElementData::Nothing);
        add_slot_selection(table, vip, slots, is_hashed);
    }
    if servers.is_empty() {
        insert(table, "refused", vip.into(), ElementData::Nothing);
    }
}

fn add_slot_selection(table: &mut Table, vip: IpAddr, slots: usize, is_hashed: bool) {
    let modulus = u32::try_from(slots).unwrap_or(u32::MAX);
    let next_slot = if is_hashed {
        hash_of_client_address(vip, modulus)
    } else {
        Expression::NumberGenerator {
            random: false,
            modulus,
            offset: 0,
        }
    };

    // Each VIP has a chain of its own, so that it has its own counter. The chain passes the slot to
    // the DNAT rule in the conntrack mark.
    let counter = Chain::regular().rule(Rule::new().set(WritableField::CtMark, next_slot));
    let counter_name = format!("next-{vip}").replace(':', "-");
    let jump = ElementData::Verdict(Verdict::Jump(counter_name.clone()));
    insert(table, "counters", vip.into(), jump);
    table.chain(counter_name, counter);
}

fn hash_of_client_address(vip: IpAddr, modulus: u32) -> Expression {
    let source = match vip {
        IpAddr::V4(_) => Field::IpSource,
        IpAddr::V6(_) => Field::Ip6Source,
    };

    Expression::Hash {
        input: Box::new(source.into()),
        modulus,
        seed: HASH_SEED,
        offset: 0,
    }
}

fn add_base_chains(table: &mut Table, destination: Field) {
    let next_slot = Rule::new().then(Statement::VerdictMap {
        key: destination.into(),
        map: VerdictMapRef::Named("counters".into()),
    });
    let try_slot = Rule::new().then(dnat_to_slot(destination, Field::CtMark.into()));
    let to_first_slot = dnat_to_slot(destination, 0_u32.into());

    // These two cases are frequent, and would have the longest search.
    let is_no_vip = Rule::new().unless_in_set(destination, "vips");
    let has_no_choice = Rule::new().unless_in_set(destination, "balanced");
    let mut rewrite = Chain::base(BaseChain::nat(Hook::Output, AFTER_OWN_DNAT))
        .rule(is_no_vip.verdict(Verdict::Accept))
        .rule(has_no_choice.then(to_first_slot.clone()));

    // nf_tables has no loops, so unroll the search. An empty slot fails the lookup and falls
    // through to the next pair of rules.
    for _ in 0..MIN_SLOTS {
        rewrite.rules.extend([next_slot.clone(), try_slot.clone()]);
    }

    // Connections on other CPUs advance the same counter, so every attempt can miss. Fall back to
    // slot 0, which is filled whenever there is a server.
    rewrite.rules.push(Rule::new().then(to_first_slot));
    table.chain(
        "rewrite-forwarded",
        Chain {
            base: Some(BaseChain::nat(Hook::Prerouting, AFTER_OWN_DNAT)),
            rules: rewrite.rules.clone(),
        },
    );
    table.chain("rewrite", rewrite);

    add_refusals(table, destination);
}

/// The NAT chains see only the first packet of a connection, and only if no other chain has
/// translated it.
fn add_refusals(table: &mut Table, destination: Field) {
    let has_no_server = Rule::new().when_in_set(destination, "refused");

    // A rejection in the output hook would make `sendto` fail, which a sender of metrics or logs does not
    // expect. No socket can have port 0, so the kernel answers with an ordinary ICMP error instead.
    let loopback = if destination == Field::IpDestination {
        IpAddr::from(Ipv4Addr::LOCALHOST)
    } else {
        IpAddr::from(Ipv6Addr::LOCALHOST)
    };
    let closed_port = NatTarget::socket(SocketAddr::new(loopback, 0));
    let datagram = has_no_server
        .clone()
        .when(Field::L4Protocol, UDP)
        .then(Statement::DestinationNat(closed_port));
    table.chain(
        "to-closed-port",
        Chain::base(BaseChain::nat(Hook::Output, -10)).rule(datagram),
    );

    // An established connection would only take an ICMP error as a hint.
    let is_left_over = Rule::new()
        .when_in_set(destination, "removed")
        .when_any_bit(Field::CtState, Field::NEW)
        .when(Expression::from(Field::TcpFlags).masked(Field::SYN), 0_u32);
    let reset = Statement::Reject(Reject::TcpReset);
    let refuse = Chain::base(BaseChain::nat(Hook::Output, 0))
        .rule(is_left_over.then(reset.clone()))
        .rule(has_no_server.clone().then(reset))
        .rule(has_no_server.then(Statement::Reject(Reject::PortUnreachable)));

    // DNAT has to precede routing, whereas only packets that are really forwarded may be refused.
    table.chain(
        "refuse-forwarded",
        Chain {
            base: Some(BaseChain::filter(Hook::Forward, 0)),
            rules: refuse.rules.clone(),
        },
    );
    table.chain("refuse", refuse);
}

/// DNAT to the server in this slot of the packet's VIP.
fn dnat_to_slot(destination: Field, slot: Expression) -> Statement {
    let target = NatTarget {
        to: Expression::Concat(vec![destination.into(), slot]).lookup("servers"),
        types: vec![destination.ty()],
    };
    Statement::DestinationNat(target)
}

fn insert(table: &mut Table, set: &str, key: Value, data: ElementData) {
    if let Some(set) = table.sets.get_mut(set) {
        set.elements.insert(key, data);
    }
}

/// iptables translates destinations at -100.
const AFTER_OWN_DNAT: i32 = -95;
const UDP: u8 = 17;
/// Any constant would do.
const HASH_SEED: u32 = 0x5eed;
/// The minimum number of slots per virtual IP, and the number that a connection tries.
const MIN_SLOTS: usize = 8;
