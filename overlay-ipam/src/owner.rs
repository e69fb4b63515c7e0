//! Owners of addresses.

use std::fmt;

use crate::OwnerKey;

/// The owner of an address. It has at most one address of each IP version in a network.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Owner {
    /// The gateway of a subnet, from the creation of the network until its deletion.
    Gateway,
    /// A service, for its virtual address.
    Vip(OwnerKey),
    /// A node, for its load balancer endpoint.
    Node(OwnerKey),
    /// A task or container.
    Task(OwnerKey),
    /// An object that keeps its address, for instance one replica of a service over several tasks.
    Static(OwnerKey),
    /// An address that is in use outside of this allocator. It is named when the network is created
    /// and stays until the network's deletion.
    Aux(OwnerKey),
}

impl Owner {
    /// Whether the address belongs to the network's definition: it cannot be acquired or released.
    pub fn is_fixed(&self) -> bool {
        matches!(self, Self::Gateway | Self::Aux(_))
    }

    /// The variant as a number, as it is stored in snapshots.
    pub(crate) fn kind(&self) -> u8 {
        match self {
            Self::Gateway => 0,
            Self::Vip(_) => 1,
            Self::Node(_) => 2,
            Self::Task(_) => 3,
            Self::Static(_) => 4,
            Self::Aux(_) => 5,
        }
    }

    pub(crate) fn key(&self) -> Option<&OwnerKey> {
        match self {
            Self::Gateway => None,
            Self::Vip(key)
            | Self::Node(key)
            | Self::Task(key)
            | Self::Static(key)
            | Self::Aux(key) => Some(key),
        }
    }

    /// The opposite of [`kind`](Self::kind) and [`key`](Self::key).
    pub(crate) fn from_kind(kind: u8, key: Option<OwnerKey>) -> Option<Self> {
        match (kind, key) {
            (0, None) => Some(Self::Gateway),
            (1, Some(key)) => Some(Self::Vip(key)),
            (2, Some(key)) => Some(Self::Node(key)),
            (3, Some(key)) => Some(Self::Task(key)),
            (4, Some(key)) => Some(Self::Static(key)),
            (5, Some(key)) => Some(Self::Aux(key)),
            _ => None,
        }
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Gateway => f.write_str("the gateway"),
            Self::Vip(key) => write!(f, "service {key}"),
            Self::Node(key) => write!(f, "node {key}"),
            Self::Task(key) => write!(f, "task {key}"),
            Self::Static(key) => write!(f, "static {key}"),
            Self::Aux(key) => write!(f, "auxiliary address {key}"),
        }
    }
}
