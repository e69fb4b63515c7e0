//! Rules and their statements.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

use super::expression::Expression;
use super::field::{Field, WritableField};
use super::value::{Type, Value};

/// A list of statements, evaluated in order until a match fails.
///
/// Protocol checks are implicit, so `TcpDestination` matches only TCP packets.
///
/// ```
/// use overlay_linux::nft::{Field, Rule, WritableField};
///
/// // iifname "eth0" tcp dport 8080 meta mark set 0x102
/// let rule = Rule::new()
///     .when(Field::IifName, "eth0")
///     .when(Field::TcpDestination, 8080_u16)
///     .set(WritableField::Mark, 0x102_u32);
/// assert_eq!(rule.statements.len(), 3);
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Rule {
    /// The statements in order.
    pub statements: Vec<Statement>,
    /// A comment of up to 127 bytes, shown by `nft list`.
    pub comment: Option<String>,
}

impl Rule {
    /// A rule without statements.
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends a statement.
    #[must_use]
    pub fn then(mut self, statement: Statement) -> Self {
        self.statements.push(statement);
        self
    }

    /// Matches if the field equals `value`.
    #[must_use]
    pub fn when(self, left: impl Into<Expression>, value: impl Into<Value>) -> Self {
        self.then(Statement::Match {
            left: left.into(),
            op: CompareOp::Eq,
            right: value.into(),
        })
    }

    /// Matches if the field does not equal `value`.
    #[must_use]
    pub fn unless(self, left: impl Into<Expression>, value: impl Into<Value>) -> Self {
        self.then(Statement::Match {
            left: left.into(),
            op: CompareOp::Ne,
            right: value.into(),
        })
    }

    /// Matches if at least one of these bits is set, as in `ct state new`.
    #[must_use]
    pub fn when_any_bit(self, field: Field, bits: u32) -> Self {
        self.unless(Expression::from(field).masked(bits), 0_u32)
    }

    /// Matches if the field equals one of `values`.
    #[must_use]
    pub fn when_in<V: Into<Value>>(
        self,
        left: impl Into<Expression>,
        values: impl IntoIterator<Item = V>,
    ) -> Self {
        let set = SetRef::Anonymous(values.into_iter().map(Into::into).collect());
        self.then(Statement::In {
            left: left.into(),
            set,
            negate: false,
        })
    }

    /// Matches if the field's value is in the named set.
    #[must_use]
    pub fn when_in_set(self, left: impl Into<Expression>, set: impl Into<String>) -> Self {
        self.then(Statement::In {
            left: left.into(),
            set: SetRef::Named(set.into()),
            negate: false,
        })
    }

    /// Matches if the field's value is not in the named set.
    #[must_use]
    pub fn unless_in_set(self, left: impl Into<Expression>, set: impl Into<String>) -> Self {
        self.then(Statement::In {
            left: left.into(),
            set: SetRef::Named(set.into()),
            negate: true,
        })
    }

    /// Matches if the field's value is in an inclusive range.
    #[must_use]
    pub fn when_between(
        self,
        left: impl Into<Expression>,
        from: impl Into<Value>,
        to: impl Into<Value>,
    ) -> Self {
        self.then(Statement::Between {
            left: left.into(),
            from: from.into(),
            to: to.into(),
            negate: false,
        })
    }

    /// Matches if the address is in `network`.
    #[must_use]
    pub fn when_in_network(self, address: Field, network: IpNet) -> Self {
        let prefix = Expression::from(address).network(network.netmask());
        self.when(prefix, network.network())
    }

    /// Matches if the address is outside `network`.
    #[must_use]
    pub fn unless_in_network(self, address: Field, network: IpNet) -> Self {
        let prefix = Expression::from(address).network(network.netmask());
        self.unless(prefix, network.network())
    }

    /// Writes a field.
    #[must_use]
    pub fn set(self, target: WritableField, to: impl Into<Expression>) -> Self {
        self.then(Statement::Set {
            target,
            to: to.into(),
        })
    }

    /// Ends the rule with a verdict.
    #[must_use]
    pub fn verdict(self, verdict: Verdict) -> Self {
        self.then(Statement::Verdict(verdict))
    }

    /// Jumps to a chain, resuming at the next rule when that chain returns.
    #[must_use]
    pub fn jump(self, chain: impl Into<String>) -> Self {
        self.verdict(Verdict::Jump(chain.into()))
    }

    /// Continues in another chain and does not return.
    #[must_use]
    pub fn goto(self, chain: impl Into<String>) -> Self {
        self.verdict(Verdict::Goto(chain.into()))
    }

    /// Sets the comment.
    #[must_use]
    pub fn comment(mut self, comment: impl Into<String>) -> Self {
        self.comment = Some(comment.into());
        self
    }
}

/// One statement of a rule.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Statement {
    /// Matches if the comparison holds.
    Match {
        /// The expression.
        left: Expression,
        /// The comparison.
        op: CompareOp,
        /// The constant.
        right: Value,
    },
    /// Matches if the value is in an inclusive range.
    Between {
        /// The expression, which must not be a concatenation.
        left: Expression,
        /// The lowest value.
        from: Value,
        /// The highest value.
        to: Value,
        /// Inverts the match.
        negate: bool,
    },
    /// Matches if a set contains the key.
    In {
        /// The key.
        left: Expression,
        /// The set.
        set: SetRef,
        /// Inverts the match.
        negate: bool,
    },
    /// Writes a field. If the value comes from a map lookup that misses, the rule stops here.
    Set {
        /// The field.
        target: WritableField,
        /// The value.
        to: Expression,
    },
    /// Ends the rule with a verdict.
    Verdict(Verdict),
    /// Applies the verdict that a map holds for the key, or moves on to the next rule if there is none.
    VerdictMap {
        /// The key.
        key: Expression,
        /// The map.
        map: VerdictMapRef,
    },
    /// DNAT: changes the destination of the connection.
    DestinationNat(NatTarget),
    /// SNAT: changes the source of the connection.
    SourceNat(NatTarget),
    /// SNAT to the address of the outgoing device.
    Masquerade,
    /// Excludes the packet from conntrack.
    NoTrack,
    /// Drops the packet and sends an error to its sender.
    Reject(Reject),
    /// Counts packets and bytes.
    Counter,
    /// Counts the packet under `key` in a [tally](super::Set::tally), adding the element if
    /// necessary. If the set is full, the rule stops here.
    Tally {
        /// The key of the element.
        key: Expression,
        /// The name of the set.
        set: String,
    },
    /// Sends the packet to a neighbour of a device (family netdev). The kernel takes both MAC
    /// addresses from its own tables and decrements the packet's TTL.
    Forward {
        /// The device's index.
        device: Expression,
        /// The neighbour's address. Packets of the other IP version do not match.
        neighbour: Expression,
    },
    /// Sends the frame unmodified through the device with this index (netdev family only).
    Transmit(Expression),
    /// Sends a copy of the frame through the device with this index, and continues (family netdev).
    Duplicate(Expression),
    /// Delivers the packet to the local socket bound to this address, regardless of its destination
    /// (prerouting hook only). The socket needs `IP_TRANSPARENT`. If there is no such socket, the
    /// rule stops here.
    TransparentProxy {
        /// The socket's IP address.
        addr: Expression,
        /// Its port.
        port: u16,
    },
}

/// A comparison.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum CompareOp {
    /// Equal.
    Eq,
    /// Not equal.
    Ne,
}

/// The set of a [`Statement::In`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum SetRef {
    /// A set of the table.
    Named(String),
    /// A set that belongs to the rule.
    Anonymous(BTreeSet<Value>),
}

/// The map of a [`Statement::VerdictMap`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum VerdictMapRef {
    /// A verdict map of the table.
    Named(String),
    /// A verdict map that belongs to the rule.
    Anonymous(BTreeMap<Value, Verdict>),
}

/// What happens to the packet.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Verdict {
    /// The packet passes this base chain.
    Accept,
    /// The packet is dropped.
    Drop,
    /// Returns to the calling chain.
    Return,
    /// Moves on to the next rule.
    Continue,
    /// Calls a chain.
    Jump(String),
    /// Continues in a chain and does not return.
    Goto(String),
}

/// The new address of a connection after DNAT or SNAT.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct NatTarget {
    /// An address, an address and a port, or the first and the last address of a network, each
    /// followed by the same port.
    pub to: Expression,
    /// The components of `to`.
    pub types: Vec<Type>,
}

impl NatTarget {
    /// Translates the address and keeps the port.
    pub fn address(addr: impl Into<IpAddr>) -> Self {
        let addr = addr.into();
        Self {
            to: addr.into(),
            types: vec![address_type(addr)],
        }
    }

    /// An address and port.
    pub fn socket(socket: SocketAddr) -> Self {
        Self {
            to: socket.into(),
            types: vec![address_type(socket.ip()), Type::Port],
        }
    }
}

const fn address_type(addr: IpAddr) -> Type {
    match addr {
        IpAddr::V4(_) => Type::Ipv4,
        IpAddr::V6(_) => Type::Ipv6,
    }
}

/// The error that [`Statement::Reject`] sends.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Reject {
    /// A TCP reset.
    TcpReset,
    /// ICMP port unreachable, of the packet's IP version.
    PortUnreachable,
    /// ICMP administratively prohibited, of the packet's IP version.
    Prohibited,
    /// ICMP destination unreachable with this code. The codes differ between the IP versions, so
    /// the table must be of the family `ip` or `ip6`.
    Unreachable(u8),
}
