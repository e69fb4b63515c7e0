//! Expressions: values that the kernel computes for each packet.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::field::Field;
use super::value::Value;

/// A value that the kernel computes for each packet.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Expression {
    /// A constant; its type follows from where it is used.
    Value(Value),
    /// A field of the packet or of what the kernel knows about it.
    Field(Field),
    /// A value of one component, and a mask: `value & mask`.
    Masked(Box<Self>, u32),
    /// An address, and a netmask of the same IP version: `value & netmask`.
    Network(Box<Self>, IpAddr),
    /// An address, combined with a constant of the same IP version: `value ^ constant`.
    Xor(Box<Self>, IpAddr),
    /// Several components.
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
    /// The value that a map has for the key. If there is none, the rule ends.
    Lookup {
        /// The key.
        key: Box<Self>,
        /// The map.
        map: MapRef,
    },
}

impl Expression {
    /// The bits of this value that are set in the mask.
    #[must_use]
    pub fn masked(self, mask: u32) -> Self {
        Self::Masked(Box::new(self), mask)
    }

    /// The first address of the network with this netmask that contains this address.
    #[must_use]
    pub fn network(self, netmask: IpAddr) -> Self {
        Self::Network(Box::new(self), netmask)
    }

    /// This address with the bits inverted that are set in `other`.
    #[must_use]
    pub fn xor(self, other: IpAddr) -> Self {
        Self::Xor(Box::new(self), other)
    }

    /// Joins components: `ip saddr . tcp sport`.
    pub fn concat<E: Into<Self>>(parts: impl IntoIterator<Item = E>) -> Self {
        Self::Concat(parts.into_iter().map(Into::into).collect())
    }

    /// The value of this key in a map of the table.
    #[must_use]
    pub fn lookup(self, map: impl Into<String>) -> Self {
        Self::Lookup {
            key: Box::new(self),
            map: MapRef::Named(map.into()),
        }
    }

    /// The value of this key in an anonymous map.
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
