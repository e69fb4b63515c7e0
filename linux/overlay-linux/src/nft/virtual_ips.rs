//! Rules that lead connections to virtual IPs to their servers in turn.
//!
//! ```text
//!   counters   virtual IP          → jump next-ADDRESS      ct mark set numgen inc mod SLOTS
//!   servers    virtual IP . slot   → server                 some slots are empty
//!   refused    virtual IP
//! ```
//!
//! The chain `rewrite` takes the next slot until one has a server. So no rule depends on the number
//! of servers, except for the number of slots: 8, or the next power of two. Each virtual IP has its
//! own counter. With a shared one, a client that uses two services in turn would reach only half of
//! their servers.

use std::{collections::BTreeMap, net::IpAddr};

use super::expression::Expression;
use super::field::{Field, WritableField};
use super::rule::{NatTarget, Reject, Rule, Statement, Verdict, VerdictMapRef};
use super::ruleset::{BaseChain, Chain, ElementData, Hook, Ruleset, Set, Table, TableKey};
use super::value::{Type, Value};

impl Ruleset {
    /// Rules for the network namespace of clients: new connections to a virtual IP go to its
    /// servers in turn, or are refused if it has none.
    ///
    /// The destination is replaced where the client is, so the servers see the client's address.
    /// `name` is that of the tables. Servers of the other IP version are ignored. The rules
    /// overwrite the conntrack mark of these connections.
    ///
    /// The time for a connection does not depend on the number of virtual IPs. To change some of
    /// them, see [`virtual_ip_entries`](Self::virtual_ip_entries).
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
    pub fn virtual_ips(name: &str, servers: &BTreeMap<IpAddr, Vec<IpAddr>>) -> Self {
        let mut ruleset = Self::virtual_ip_entries(name, servers);
        for (key, table) in &mut ruleset.tables {
            let is_ipv4 = *key == TableKey::ip(name);
            add_base_chains(
                table,
                if is_ipv4 {
                    Field::IpDestination
                } else {
                    Field::Ip6Destination
                },
            );
        }
        ruleset
    }

    /// The part of [`virtual_ips`](Self::virtual_ips) that belongs to these virtual IPs. Pass the
    /// old and the new entries of changed, added and removed virtual IPs to
    /// [`Nft::update`](super::Nft::update). To add the first one of an IP version, or to remove the
    /// last one, apply the complete rules.
    ///
    /// When servers come and go, only elements of sets differ. A chain changes only when their
    /// number crosses 8, 16, 32 and so on.
    ///
    /// ```no_run
    /// use std::{collections::BTreeMap, net::IpAddr};
    /// use overlay_linux::nft::{Nft, Ruleset};
    ///
    /// let [web, first, second] = [2, 3, 4].map(|host| IpAddr::from([10, 0, 1, host]));
    /// let [old, new] = [vec![first], vec![first, second]].map(|servers| BTreeMap::from([(web, servers)]));
    /// let mut nft = Nft::open()?;
    /// nft.reconcile(&Ruleset::virtual_ips("vips", &old))?;
    /// nft.update(&Ruleset::virtual_ip_entries("vips", &old), &Ruleset::virtual_ip_entries("vips", &new))?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn virtual_ip_entries(name: &str, servers: &BTreeMap<IpAddr, Vec<IpAddr>>) -> Self {
        let mut ruleset = Self::default();
        for (vip, servers) in servers {
            let table = ruleset.table(if vip.is_ipv4() {
                TableKey::ip(name)
            } else {
                TableKey::ip6(name)
            });
            if table.sets.is_empty() {
                add_sets(
                    table,
                    if vip.is_ipv4() {
                        Type::Ipv4
                    } else {
                        Type::Ipv6
                    },
                );
            }
            let servers = servers
                .iter()
                .filter(|server| server.is_ipv4() == vip.is_ipv4());
            add_virtual_ip(table, *vip, &servers.copied().collect::<Vec<_>>());
        }
        ruleset
    }
}

fn add_sets(table: &mut Table, address: Type) {
    table
        .set("counters", Set::verdicts([address]))
        .set("servers", Set::map([address, Type::Mark], [address]))
        .set("refused", Set::keys([address]));
}

fn add_virtual_ip(table: &mut Table, vip: IpAddr, servers: &[IpAddr]) {
    let slots = servers.len().next_power_of_two().max(MIN_SLOTS);
    let modulus = u32::try_from(slots).unwrap_or(u32::MAX);
    let next = Expression::NumberGenerator {
        random: false,
        modulus,
        offset: 0,
    };
    let chain = format!("next-{vip}").replace(':', "-");
    insert(
        table,
        "counters",
        vip.into(),
        ElementData::Verdict(Verdict::Jump(chain.clone())),
    );
    table.chain(
        chain,
        Chain::regular().rule(Rule::new().set(WritableField::CtMark, next)),
    );
    for (index, server) in servers.iter().enumerate() {
        // Evenly distributed, so that fewer than `MIN_SLOTS` empty ones follow each other.
        let slot = u32::try_from(index * slots / servers.len()).unwrap_or(u32::MAX);
        insert(
            table,
            "servers",
            Value::concat([Value::from(vip), slot.into()]),
            ElementData::Value((*server).into()),
        );
    }
    if servers.is_empty() {
        insert(table, "refused", vip.into(), ElementData::Nothing);
    }
}

fn add_base_chains(table: &mut Table, destination: Field) {
    let counters = VerdictMapRef::Named("counters".into());
    let next_slot = Rule::new().then(Statement::VerdictMap {
        key: destination.into(),
        map: counters,
    });
    let to = Expression::concat([destination, Field::CtMark]).lookup("servers");
    let translate = Rule::new().then(Statement::DestinationNat(NatTarget {
        to,
        types: vec![destination.ty()],
    }));
    let mut rewrite = Chain::base(BaseChain::nat(Hook::Output, -100));
    for _ in 0..MIN_SLOTS {
        rewrite.rules.extend([next_slot.clone(), translate.clone()]);
    }
    // Connections on other processors may have taken all slots with servers. If there is a server,
    // the first slot has one.
    let first = Expression::Concat(vec![destination.into(), 0_u32.into()]).lookup("servers");
    let first = NatTarget {
        to: first,
        types: vec![destination.ty()],
    };
    rewrite
        .rules
        .push(Rule::new().then(Statement::DestinationNat(first)));
    let refuse = Rule::new()
        .when_in_set(destination, "refused")
        .then(Statement::Reject(Reject::PortUnreachable));
    table.chain("rewrite", rewrite).chain(
        "refuse",
        Chain::base(BaseChain::filter(Hook::Output, 0)).rule(refuse),
    );
}

fn insert(table: &mut Table, set: &str, key: Value, data: ElementData) {
    if let Some(set) = table.sets.get_mut(set) {
        set.elements.insert(key, data);
    }
}

/// The least number of slots of a virtual IP, and the number of slots that a connection tries.
const MIN_SLOTS: usize = 8;
