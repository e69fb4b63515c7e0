//! Expressions: values that the kernel computes for each packet.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::field::Field;
use super::value::Value;

/// A value that the kernel computes for each packet.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Expression {
    /// A constant, whose type is inferred from where it is used.
    Value(Value),
    /// A packet field or packet metadata.
    Field(Field),
    /// A value of one component, and a mask: `value & mask`.
    Masked(Box<Self>, u32),
    /// An address, and a netmask of the same IP version: `value & netmask`.
    Network(Box<Self>, IpAddr),
    /// An address, combined with a constant of the same IP version: `value ^ constant`.
    Xor(Box<Self>, IpAddr),
    /// A concatenation of several values.
    Concat(Vec<Self>),
    /// The Jenkins hash of the input: `hash % modulus + offset`.
    Hash {
        /// What is hashed.
        input: Box<Self>,
        /// The number of possible results; at least 1.
        modulus: u32,
        /// The seed.
        seed: u32,
        /// Added to the result.
        offset: u32,
    },
    /// The next number below `modulus`, plus `offset`.
    NumberGenerator {
        /// Random instead of incremental.
        random: bool,
        /// The number of possible results; at least 1.
        modulus: u32,
        /// Added to the result.
        offset: u32,
    },
    /// Looks up a key in a map. If it is missing, the rule does not match.
    Lookup {
        /// The key.
        key: Box<Self>,
        /// The map.
        map: MapRef,
    },
}

impl Expression {
    /// Computes `self & mask`.
    #[must_use]
    pub fn masked(self, mask: u32) -> Self {
        Self::Masked(Box::new(self), mask)
    }

    /// Masks an address down to its network address.
    #[must_use]
    pub fn network(self, netmask: IpAddr) -> Self {
        Self::Network(Box::new(self), netmask)
    }

    /// Computes `self ^ other` for an address.
    #[must_use]
    pub fn xor(self, other: IpAddr) -> Self {
        Self::Xor(Box::new(self), other)
    }

    /// Joins components: `ip saddr . tcp sport`.
    pub fn concat<E: Into<Self>>(parts: impl IntoIterator<Item = E>) -> Self {
        Self::Concat(parts.into_iter().map(Into::into).collect())
    }

    /// Looks this key up in one of the table's named maps.
    #[must_use]
    pub fn lookup(self, map: impl Into<String>) -> Self {
        Self::Lookup {
            key: Box::new(self),
            map: MapRef::Named(map.into()),
        }
    }

    /// Looks this key up in an anonymous map.
    #[must_use]
    pub fn map<K: Into<Value>, V: Into<Value>>(
        self,
        pairs: impl IntoIterator<Item = (K, V)>,
    ) -> Self {
        let pairs = pairs
            .into_iter()
            .map(|(key, value)| (key.into(), value.into()))
            .collect();
        Self::Lookup {
            key: Box::new(self),
            map: MapRef::Anonymous(pairs),
        }
    }
}

impl From<Field> for Expression {
    fn from(field: Field) -> Self {
        Self::Field(field)
    }
}

impl<V: Into<Value>> From<V> for Expression {
    fn from(value: V) -> Self {
        Self::Value(value.into())
    }
}

/// The map of an [`Expression::Lookup`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum MapRef {
    /// A map of the table.
    Named(String),
    /// A map that belongs to the rule.
    Anonymous(BTreeMap<Value, Value>),
}
