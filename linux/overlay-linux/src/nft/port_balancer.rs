//! Maps that distribute the connections of ports among destinations. The chains are the same for
//! all ports.
//!
//! ```text
//!   ports   protocol . port          → goto CHAINS-N     N: number of slots of this port
//!   slots   protocol . port . slot   → destination       slot: hash of the client's address and port, modulo N
//! ```

use super::expression::Expression;
use super::field::Field;
use super::rule::{NatTarget, Rule, Statement, Verdict, VerdictMapRef};
use super::ruleset::{Chain, ElementData, Set, Table};
use super::value::{Type, Value};

/// Translates the destination of new connections by their protocol and port, for rules of your own.
///
/// A hash of the client's address and port selects the destination. When ports and destinations
/// come and go, only elements of maps change, and the time for a connection does not depend on
/// their number.
///
/// ```
/// use std::net::SocketAddr;
/// use overlay_linux::nft::{BaseChain, Chain, Field, Hook, PortBalancer, Rule, Ruleset, TableKey, Type};
///
/// let balancer = PortBalancer {
///     ports: "ports",
///     slots: "slots",
///     chains: "pick",
///     source: Field::IpSource,
///     seed: 1,
///     destination: vec![Type::Ipv4, Type::Port],
/// };
/// let mut ruleset = Ruleset::default();
/// let table = ruleset.table(TableKey::ip("balancer"));
/// balancer.add_chains(table);
/// balancer.add_port(table, 6, 8080, &[SocketAddr::from(([10, 0, 1, 3], 80)).into()]);
/// let from_outside = Rule::new().when(Field::IifName, "eth0").then(balancer.translate());
/// table.chain("incoming", Chain::base(BaseChain::nat(Hook::Prerouting, -100)).rule(from_outside));
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct PortBalancer<'a> {
    /// The name of the map of ports.
    pub ports: &'a str,
    /// The name of the map of slots.
    pub slots: &'a str,
    /// The prefix of the chains' names.
    pub chains: &'a str,
    /// The client's address: [`Field::IpSource`] or [`Field::Ip6Source`].
    pub source: Field,
    /// The seed of the hash. If a connection passes two balancers, they need different seeds.
    pub seed: u32,
    /// The types of a destination, as in [`NatTarget::types`].
    pub destination: Vec<Type>,
}

impl PortBalancer<'_> {
    /// Adds the chains and the empty maps. Call it before [`add_port`](Self::add_port).
    pub fn add_chains(&self, table: &mut Table) {
        self.add_maps(table);
        for count in (1..=MAX_SINGLE_SLOTS).chain(LARGE_SLOT_COUNTS) {
            let modulus = u32::try_from(count).unwrap_or(u32::MAX);
            // A hash, not round robin: ports share the chains, so clients that alternate between
            // two ports would always get the same destinations.
            let input = Box::new(Expression::concat([self.source, Field::TransportSource]));
            let hash = Expression::Hash {
                input,
                modulus,
                seed: self.seed,
                offset: 0,
            };
            let slot = if count == 1 { 0_u32.into() } else { hash };
            let key = vec![
                Field::L4Protocol.into(),
                Field::TransportDestination.into(),
                slot,
            ];
            let to = NatTarget {
                to: Expression::Concat(key).lookup(self.slots),
                types: self.destination.clone(),
            };
            let translate = Rule::new().then(Statement::DestinationNat(to));
            table.chain(self.chain(count), Chain::regular().rule(translate));
        }
    }

    /// Adds the elements of a port, and the maps if the table does not have them. So a table with
    /// only the changed ports can be passed to [`Nft::update`](super::Nft::update).
    ///
    /// `protocol` is the number in the IP header, such as 6 for TCP. Repeat a destination to give
    /// it a larger share. Up to 32 destinations get equal shares; those of up to 256 differ by at
    /// most 1/16; at most 4,096 are used. Without destinations, connections are not translated.
    pub fn add_port(&self, table: &mut Table, protocol: u8, port: u16, destinations: &[Value]) {
        self.add_maps(table);
        let count = slot_count(destinations.len());
        if count > 0
            && let Some(ports) = table.sets.get_mut(self.ports)
        {
            let to_chain = ElementData::Verdict(Verdict::Goto(self.chain(count)));
            ports.elements.insert(
                Value::concat([protocol.into(), Value::from(port)]),
                to_chain,
            );
        }
        let Some(slots) = table.sets.get_mut(self.slots) else {
            return;
        };
        for (slot, number) in (0..count).zip(0_u32..) {
            if let Some(destination) = destinations.get(slot * destinations.len() / count) {
                let key = Value::concat([protocol.into(), port.into(), Value::from(number)]);
                slots
                    .elements
                    .insert(key, ElementData::Value(destination.clone()));
            }
        }
    }

    /// The last statement of a rule in a `nat` chain: it translates the connection if its port has
    /// destinations.
    #[must_use]
    pub fn translate(&self) -> Statement {
        let key = Expression::concat([Field::L4Protocol, Field::TransportDestination]);
        Statement::VerdictMap {
            key,
            map: VerdictMapRef::Named(self.ports.to_owned()),
        }
    }

    fn add_maps(&self, table: &mut Table) {
        if !table.sets.contains_key(self.ports) {
            let slots = Set::map(
                [Type::Protocol, Type::Port, Type::Integer],
                self.destination.clone(),
            );
            table
                .set(self.ports, Set::verdicts([Type::Protocol, Type::Port]))
                .set(self.slots, slots);
        }
    }

    fn chain(&self, slot_count: usize) -> String {
        format!("{}-{slot_count}", self.chains)
    }
}

/// The number of slots for this number of destinations.
fn slot_count(destinations: usize) -> usize {
    if destinations <= MAX_SINGLE_SLOTS {
        return destinations;
    }
    let [.., last] = LARGE_SLOT_COUNTS;
    LARGE_SLOT_COUNTS
        .into_iter()
        .find(|count| *count >= destinations * 16)
        .unwrap_or(last)
}

/// Up to this number of destinations each one has a slot. More destinations share one of
/// [`LARGE_SLOT_COUNTS`].
const MAX_SINGLE_SLOTS: usize = 32;
/// Up to 256 destinations each one has at least 16 slots.
const LARGE_SLOT_COUNTS: [usize; 3] = [1024, 2048, 4096];
