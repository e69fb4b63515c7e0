//! Load-balances connections by destination port, using maps so that all ports share the same chains.
//!
//! ```text
//!   ports   protocol . port          → goto CHAINS-N     N: number of slots of this port
//!   slots   protocol . port . slot   → destination       slot: hash of the client, scaled to N
//! ```
//!
//! The modulus of a hash is part of its rule, so each N needs a chain. For a long table, N is the
//! next power of two, and a connection that hits an empty slot is hashed again with another seed.

use super::expression::Expression;
use super::field::Field;
use super::rule::{NatTarget, Rule, Statement, Verdict, VerdictMapRef};
use super::ruleset::{Chain, ElementData, Set, Table};
use super::value::{Type, Value};

/// A building block for your own rules that DNATs new connections according to their protocol and port.
///
/// Each port has a table of slots, and a hash of the client selects one. You decide which
/// destination goes in which slot; `overlay-lb` can compute such tables. Adding or removing ports
/// and destinations only changes map elements, and the per-connection cost does not depend on how
/// many there are.
///
/// ```
/// use std::net::SocketAddr;
/// use overlay_linux::nft::{BaseChain, Chain, Field, Hook, PortBalancer, Rule, Ruleset, SlotHash, TableKey, Type};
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
/// balancer.add_chains(table, []);
/// let server = SocketAddr::from(([10, 0, 1, 3], 80));
/// balancer.add_port(table, 6, 8080, SlotHash::ClientSocket, &[server.into()]);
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
    /// The seed of the hash. Hosts with the same seed select the same slot for a client.
    pub seed: u32,
    /// The types of a destination, as in [`NatTarget::types`].
    pub destination: Vec<Type>,
}

/// What is hashed to select a slot.
///
/// Round robin is not offered because ports share their chains, and would share the counter too. A
/// client that alternated between two ports would always reach the same destinations.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum SlotHash {
    /// The client's address and port. With up to 32 slots the shares are equal; with more, they
    /// differ by at most 1/16.
    ClientSocket,
    /// The client's address, so that all of its connections use one slot.
    ClientAddress,
}

impl PortBalancer<'_> {
    /// Adds the chains and the empty maps. Ports that use [`SlotHash::ClientSocket`] can then have
    /// up to 262,144 slots, while for [`SlotHash::ClientAddress`] the slot count must be one of
    /// `by_address`.
    pub fn add_chains(&self, table: &mut Table, by_address: impl IntoIterator<Item = usize>) {
        self.add_maps(table);

        let exact = (1..=MAX_EXACT_SLOTS).map(|count| (SlotHash::ClientSocket, count));
        for (hash, count) in exact.chain(
            by_address
                .into_iter()
                .map(|count| (SlotHash::ClientAddress, count)),
        ) {
            let chain = Chain::regular().rule(self.dnat(hash, count, 0));
            table.chain(self.chain(hash, count), chain);
        }

        // A chain for every larger count would be too many, so those ports share the chain of the
        // next power of two, and hash again if they hit an empty slot. More than half of the slots
        // are filled, so all attempts fail for at most one connection in 16. The last rule sends it
        // to the first half, which has no empty slot.
        let hash = SlotHash::ClientSocket;
        for exponent in MAX_EXACT_SLOTS.ilog2() + 1..=MAX_SLOTS.ilog2() {
            let count = 1 << exponent;
            let mut chain = Chain::regular();
            for attempt in 0..ATTEMPTS {
                chain.rules.push(self.dnat(hash, count, attempt));
            }
            chain.rules.push(self.dnat(hash, count / 2, ATTEMPTS));
            table.chain(self.chain(hash, count), chain);
        }
    }

    /// Adds a port's elements. The maps are created if missing, so that you can build a table of
    /// only the changed ports for [`Nft::update`](super::Nft::update).
    ///
    /// `protocol` is the IP protocol number, such as 6 for TCP, and `slots` holds each slot's
    /// destination. The kernel rejects the port unless [`add_chains`](Self::add_chains) created a
    /// chain for this hash and slot count. A port without slots is not DNATed.
    pub fn add_port(
        &self,
        table: &mut Table,
        protocol: u8,
        port: u16,
        hash: SlotHash,
        slots: &[Value],
    ) {
        self.add_maps(table);
        if slots.is_empty() {
            return;
        }

        if let Some(map) = table.sets.get_mut(self.ports) {
            let key = Value::concat([protocol.into(), Value::from(port)]);
            let to_chain = Verdict::Goto(self.chain(hash, slots.len()));
            map.elements.insert(key, ElementData::Verdict(to_chain));
        }

        if let Some(map) = table.sets.get_mut(self.slots) {
            for (number, destination) in (0_u32..).zip(slots) {
                let key = Value::concat([protocol.into(), port.into(), Value::from(number)]);
                map.elements
                    .insert(key, ElementData::Value(destination.clone()));
            }
        }
    }

    /// The last statement of a rule in a `nat` chain: DNAT, if the connection's port has slots.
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

    /// DNAT to the destination in one of `count` slots. An empty slot ends the rule without effect.
    fn dnat(&self, hash: SlotHash, count: usize, attempt: u32) -> Rule {
        let key = vec![
            Field::L4Protocol.into(),
            Field::TransportDestination.into(),
            self.slot(hash, count, attempt),
        ];
        let target = NatTarget {
            to: Expression::Concat(key).lookup(self.slots),
            types: self.destination.clone(),
        };
        Rule::new().then(Statement::DestinationNat(target))
    }

    /// The slot of a connection, in a table of `count` slots.
    fn slot(&self, hash: SlotHash, count: usize, attempt: u32) -> Expression {
        if count == 1 {
            return 0_u32.into();
        }

        let input = match hash {
            SlotHash::ClientSocket => Expression::concat([self.source, Field::TransportSource]),
            SlotHash::ClientAddress => self.source.into(),
        };
        Expression::Hash {
            input: Box::new(input),
            modulus: u32::try_from(count).unwrap_or(u32::MAX),
            seed: self.seed.wrapping_add(attempt),
            offset: 0,
        }
    }

    fn chain(&self, hash: SlotHash, slot_count: usize) -> String {
        match hash {
            SlotHash::ClientSocket if slot_count > MAX_EXACT_SLOTS => {
                format!("{}-{}", self.chains, slot_count.next_power_of_two())
            }
            SlotHash::ClientSocket => format!("{}-{slot_count}", self.chains),
            SlotHash::ClientAddress => format!("{}-by-address-{slot_count}", self.chains),
        }
    }
}

/// Each number of slots up to this one has its own chain.
const MAX_EXACT_SLOTS: usize = 32;
const MAX_SLOTS: usize = 1 << 18;
/// How many times a connection is hashed in search of a filled slot.
const ATTEMPTS: u32 = 4;
