//! Who may see a key, and whose quota it counts towards.

use std::fmt;

use crate::NodeId;

/// A part of the key space.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Area {
    /// Managers write it, and every node reads it.
    Shared,
    /// Only this node and the managers read and write it.
    Private(NodeId),
}

impl Area {
    /// Returns the area of a key, or `None` if it starts with `private/` but names no node. Such a key is
    /// invalid, so that a mistake in the id cannot publish a secret.
    pub fn of(key: &str) -> Option<Self> {
        let Some(rest) = key.strip_prefix(PRIVATE_PREFIX) else {
            return Some(Self::Shared);
        };
        let (node, _) = rest.split_once('/')?;
        node.parse().ok().map(Self::Private)
    }

    /// Returns the prefix of all keys in a node's area.
    pub fn prefix(node: NodeId) -> String {
        format!("{PRIVATE_PREFIX}{node}/")
    }

    /// Whether a worker may read this key.
    pub fn is_visible(key: &str, worker: NodeId) -> bool {
        Self::of(key).is_some_and(|area| area == Self::Shared || area == Self::Private(worker))
    }

    pub(super) const fn quota(self) -> usize {
        match self {
            Self::Shared => MAX_SHARED_SIZE,
            Self::Private(_) => MAX_PRIVATE_SIZE,
        }
    }
}

impl fmt::Display for Area {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Shared => f.write_str("the shared area"),
            Self::Private(node) => write!(f, "the private area of node {node}"),
        }
    }
}

/// The common prefix of all private areas.
pub const PRIVATE_PREFIX: &str = "private/";
/// The quota of the shared area in bytes. It is small because every node keeps a copy in memory.
pub const MAX_SHARED_SIZE: usize = 16 << 20;
/// The quota of each private area in bytes.
pub const MAX_PRIVATE_SIZE: usize = 512 << 10;
