//! Owners of addresses.

use std::fmt;

use crate::OwnerKey;

/// The holder of a lease. An owner has at most one address per IP version in each network.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Owner {
    /// A subnet's gateway, reserved for the lifetime of the network.
    Gateway,
    /// A service's virtual IP.
    Vip(OwnerKey),
    /// A node's load balancer endpoint.
    Node(OwnerKey),
    /// A task, container, virtual machine or any other ordinary holder. Strings convert to this.
    Task(OwnerKey),
    /// Something whose address outlives individual tasks, such as a replica with a fixed address.
    Static(OwnerKey),
    /// A named address that is managed elsewhere, reserved for the lifetime of the network.
    Aux(OwnerKey),
}

impl Owner {
    /// Whether the address is part of the network's definition, and so cannot be acquired or
    /// released.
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

    /// The inverse of [`kind`](Self::kind) and [`key`](Self::key).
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

impl From<&str> for Owner {
    fn from(name: &str) -> Self {
        Self::Task(name.into())
    }
}

impl From<String> for Owner {
    fn from(name: String) -> Self {
        Self::Task(name.into())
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
