//! The desired state: tables, chains, sets and their elements.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::rule::{Rule, Verdict};
use super::value::{Type, Value};

/// The desired tables of one owner in one network namespace.
///
/// [`plan`](super::plan()) deletes any of the owner's tables that are not listed.
///
/// ```
/// use overlay_linux::nft::{BaseChain, Chain, Field, Hook, Rule, Ruleset, TableKey, Verdict};
///
/// let mut ruleset = Ruleset::default();
/// let guard = ruleset.table(TableKey::ip("guard"));
/// guard.chains.insert(
///     "inp".into(),
///     Chain::base(BaseChain::filter(Hook::Input, 0))
///         .rule(Rule::new().when(Field::TcpDestination, 8080_u16).verdict(Verdict::Drop)),
/// );
/// assert_eq!(ruleset.tables.len(), 1);
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Ruleset {
    /// The tables by family and name.
    pub tables: BTreeMap<TableKey, Table>,
}

impl Ruleset {
    /// Returns the table with this key, creating an empty one if necessary.
    pub fn table(&mut self, key: TableKey) -> &mut Table {
        self.tables.entry(key).or_default()
    }
}

/// The family of a table: which packets it processes.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum Family {
    /// IPv4.
    Ip,
    /// IPv6.
    Ip6,
    /// IPv4 and IPv6.
    Inet,
    /// All frames of a device, at its ingress or egress.
    Netdev,
    /// Frames that a bridge forwards.
    Bridge,
}

impl fmt::Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ip => "ip",
            Self::Ip6 => "ip6",
            Self::Inet => "inet",
            Self::Netdev => "netdev",
            Self::Bridge => "bridge",
        })
    }
}

impl Family {
    pub(crate) const fn number(self) -> u8 {
        match self {
            Self::Inet => 1,
            Self::Ip => 2,
            Self::Netdev => 5,
            Self::Bridge => 7,
            Self::Ip6 => 10,
        }
    }

    pub(crate) const fn from_number(number: u8) -> Option<Self> {
        Some(match number {
            1 => Self::Inet,
            2 => Self::Ip,
            5 => Self::Netdev,
            7 => Self::Bridge,
            10 => Self::Ip6,
            _ => return None,
        })
    }
}

/// The family and the name of a table. Tables of different families may have the same name.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct TableKey {
    /// The family.
    pub family: Family,
    /// The name: 1 to 255 bytes.
    pub name: String,
}

impl TableKey {
    /// A table of that family.
    pub fn new(family: Family, name: impl Into<String>) -> Self {
        Self {
            family,
            name: name.into(),
        }
    }

    /// A table for IPv4.
    pub fn ip(name: impl Into<String>) -> Self {
        Self::new(Family::Ip, name)
    }

    /// A table for IPv6.
    pub fn ip6(name: impl Into<String>) -> Self {
        Self::new(Family::Ip6, name)
    }

    /// A table for IPv4 and IPv6.
    pub fn inet(name: impl Into<String>) -> Self {
        Self::new(Family::Inet, name)
    }

    /// A table for the ingress and egress of devices.
    pub fn netdev(name: impl Into<String>) -> Self {
        Self::new(Family::Netdev, name)
    }
}

impl fmt::Display for TableKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.family, self.name)
    }
}

/// The chains and sets of one table.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Table {
    /// The chains by name (1 to 255 bytes).
    pub chains: BTreeMap<String, Chain>,
    /// The named sets and maps by name (1 to 255 bytes).
    pub sets: BTreeMap<String, Set>,
}

impl Table {
    /// Adds or replaces a chain.
    pub fn chain(&mut self, name: impl Into<String>, chain: Chain) -> &mut Self {
        self.chains.insert(name.into(), chain);
        self
    }

    /// Adds or replaces a set or map.
    pub fn set(&mut self, name: impl Into<String>, set: Set) -> &mut Self {
        self.sets.insert(name.into(), set);
        self
    }

    /// Adds a set or map, or only its elements if the table has one of that name.
    pub fn extend_set(&mut self, name: impl Into<String>, mut set: Set) -> &mut Self {
        let mut elements = std::mem::take(&mut set.elements);
        let present = self.sets.entry(name.into()).or_insert(set);
        present.elements.append(&mut elements);
        self
    }
}

/// A list of rules, evaluated in order.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Chain {
    /// The hook that the chain is attached to, or `None` for a regular chain.
    pub base: Option<BaseChain>,
    /// The rules.
    pub rules: Vec<Rule>,
}

impl Chain {
    /// An empty chain that other chains call.
    pub fn regular() -> Self {
        Self::default()
    }

    /// An empty chain at a hook.
    pub fn base(base: BaseChain) -> Self {
        Self {
            base: Some(base),
            rules: Vec::new(),
        }
    }

    /// Appends a rule.
    #[must_use]
    pub fn rule(mut self, rule: Rule) -> Self {
        self.rules.push(rule);
        self
    }
}

/// The hook from which the kernel calls a chain, and the chain's policy.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct BaseChain {
    /// The type of the chain.
    pub kind: ChainKind,
    /// The hook.
    pub hook: Hook,
    /// The order among the chains of one hook, lowest first: raw is -300, mangle -150, dstnat -100,
    /// filter 0.
    pub priority: i32,
    /// The default verdict, for packets that no rule decides.
    pub policy: Policy,
}

impl BaseChain {
    /// A filter chain whose policy is accept.
    pub const fn filter(hook: Hook, priority: i32) -> Self {
        Self {
            kind: ChainKind::Filter,
            hook,
            priority,
            policy: Policy::Accept,
        }
    }

    /// A filter chain that drops every packet that no rule accepts.
    pub const fn allow_list(hook: Hook, priority: i32) -> Self {
        Self {
            kind: ChainKind::Filter,
            hook,
            priority,
            policy: Policy::Drop,
        }
    }

    /// A NAT chain whose policy is accept.
    pub const fn nat(hook: Hook, priority: i32) -> Self {
        Self {
            kind: ChainKind::Nat,
            hook,
            priority,
            policy: Policy::Accept,
        }
    }
}

/// The type of a base chain.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ChainKind {
    /// Filters packets.
    Filter,
    /// DNAT and SNAT; only the first packet of a connection is evaluated.
    Nat,
    /// Like `Filter` at the hook `Output`; a packet whose header or mark changed is routed again.
    Route,
}

impl ChainKind {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Filter => "filter",
            Self::Nat => "nat",
            Self::Route => "route",
        }
    }
}

/// A point in the kernel's packet processing.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Hook {
    /// After reception, before routing.
    Prerouting,
    /// Packets to this host.
    Input,
    /// Forwarded packets.
    Forward,
    /// Packets from this host.
    Output,
    /// Before transmission.
    Postrouting,
    /// Frames that a device has received (families netdev and inet).
    Ingress {
        /// The device's name.
        device: String,
    },
}

impl Hook {
    pub(crate) fn number(&self, family: Family) -> u32 {
        match self {
            Self::Prerouting => 0,
            Self::Input => 1,
            Self::Forward => 2,
            Self::Output => 3,
            Self::Postrouting => 4,
            // The netdev family numbers its hooks separately, whereas inet appends ingress to the five IP hooks.
            Self::Ingress { .. } if family == Family::Inet => 5,
            Self::Ingress { .. } => 0,
        }
    }

    pub(super) fn device(&self) -> Option<&str> {
        match self {
            Self::Ingress { device } => Some(device),
            Self::Prerouting | Self::Input | Self::Forward | Self::Output | Self::Postrouting => {
                None
            }
        }
    }
}

/// A base chain's default verdict.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Policy {
    /// The packet is accepted.
    Accept,
    /// The packet is dropped.
    Drop,
}

impl Policy {
    pub(crate) const fn number(self) -> u32 {
        match self {
            Self::Drop => 0,
            Self::Accept => 1,
        }
    }
}

/// A named set, map or verdict map.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Set {
    /// The components of the key.
    pub key: Vec<Type>,
    /// The type of the data.
    pub data: SetData,
    /// The maximum number of elements, if limited.
    pub size: Option<u32>,
    /// Whether each element counts the packets that match it.
    pub has_counters: bool,
    /// If set, elements are added by rules and expire after this long without a packet.
    pub timeout: Option<Duration>,
    /// The desired elements.
    pub elements: BTreeMap<Value, ElementData>,
}

impl Set {
    /// A set of keys.
    pub fn keys(key: impl Into<Vec<Type>>) -> Self {
        Self::new(key.into(), SetData::Nothing)
    }

    /// A map to values.
    pub fn map(key: impl Into<Vec<Type>>, value: impl Into<Vec<Type>>) -> Self {
        Self::new(key.into(), SetData::Values(value.into()))
    }

    /// A map to verdicts.
    pub fn verdicts(key: impl Into<Vec<Type>>) -> Self {
        Self::new(key.into(), SetData::Verdicts)
    }

    /// A set that [`Statement::Tally`](super::Statement::Tally) fills, with a counter for each key.
    /// Once it has `size` elements, new keys are not counted. [`plan`](super::plan()) leaves them alone.
    pub fn tally(key: impl Into<Vec<Type>>, size: u32, timeout: Duration) -> Self {
        Self {
            size: Some(size),
            timeout: Some(timeout),
            ..Self::keys(key).with_counters()
        }
    }

    /// Gives each element a counter, which [`Nft::bytes_by_address`](super::Nft::bytes_by_address)
    /// reads. It starts at 0, and keeps its value while other elements and rules change.
    #[must_use]
    pub const fn with_counters(mut self) -> Self {
        self.has_counters = true;
        self
    }

    /// Sets the [`size`](Self::size) to a power of two with room for the current elements. The kernel then
    /// uses a hash table that cannot grow, which is faster.
    ///
    /// A set whose size changes has to be recreated, which resets its counters.
    #[must_use]
    pub fn with_fixed_size(mut self) -> Self {
        let size = self.elements.len().next_power_of_two().max(256);
        self.size = u32::try_from(size).ok();
        self
    }

    /// Adds a key to a set.
    #[must_use]
    pub fn member(mut self, key: impl Into<Value>) -> Self {
        self.elements.insert(key.into(), ElementData::Nothing);
        self
    }

    /// Adds a key and its value to a map.
    #[must_use]
    pub fn entry(mut self, key: impl Into<Value>, value: impl Into<Value>) -> Self {
        self.elements
            .insert(key.into(), ElementData::Value(value.into()));
        self
    }

    /// Adds a key and its verdict to a verdict map.
    #[must_use]
    pub fn verdict(mut self, key: impl Into<Value>, verdict: Verdict) -> Self {
        self.elements
            .insert(key.into(), ElementData::Verdict(verdict));
        self
    }

    /// Whether the two differ at most in their elements.
    pub(super) fn has_same_definition(&self, other: &Self) -> bool {
        self.key == other.key
            && self.data == other.data
            && self.size == other.size
            && self.has_counters == other.has_counters
            && self.timeout == other.timeout
    }

    fn new(key: Vec<Type>, data: SetData) -> Self {
        Self {
            key,
            data,
            size: None,
            has_counters: false,
            timeout: None,
            elements: BTreeMap::new(),
        }
    }
}

/// The type of the data that a set has for each key.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum SetData {
    /// No data: a plain set.
    Nothing,
    /// Values with these components: a map.
    Values(Vec<Type>),
    /// Verdicts: a verdict map.
    Verdicts,
}

/// The data of one element of a set.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ElementData {
    /// None, in a set.
    Nothing,
    /// A value, in a map.
    Value(Value),
    /// A verdict, in a verdict map.
    Verdict(Verdict),
}
