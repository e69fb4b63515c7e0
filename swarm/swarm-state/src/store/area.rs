//! Who may see a key, and whose quota it counts towards.

use std::fmt;

use crate::NodeId;

/// A part of the key space.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Area {
    /// Managers write it, and every node reads it.
    Shared,
    /// Only the managers read and write it.
    Managers,
    /// What this node is given: managers write it, and no other worker reads it.
    Inbox(NodeId),
    /// What this node reports: only it and the managers read and write it.
    Outbox(NodeId),
}

impl Area {
    /// Returns the area of a key, or `None` if it starts with `private/` but names no area. Such a key is
    /// invalid, so that a mistake in the rest of the prefix cannot publish a secret.
    pub fn of(key: &str) -> Option<Self> {
        if !key.starts_with(PRIVATE_PREFIX) {
            Some(Self::Shared)
        } else if key.starts_with(MANAGERS_PREFIX) {
            Some(Self::Managers)
        } else if let Some(node) = node_after(INBOXES_PREFIX, key) {
            Some(Self::Inbox(node))
        } else {
            node_after(OUTBOXES_PREFIX, key).map(Self::Outbox)
        }
    }

    /// Returns the prefix of all keys in this area.
    pub fn prefix(self) -> String {
        match self {
            Self::Shared => String::new(),
            Self::Managers => MANAGERS_PREFIX.to_owned(),
            Self::Inbox(node) => format!("{INBOXES_PREFIX}{node}/"),
            Self::Outbox(node) => format!("{OUTBOXES_PREFIX}{node}/"),
        }
    }

    /// Whether a worker may read this key.
    pub fn is_visible(key: &str, worker: NodeId) -> bool {
        Self::of(key).is_some_and(|area| area == Self::Shared || area.node() == Some(worker))
    }

    /// Returns how many bytes the area may hold. It is small because nodes keep their copies in memory.
    pub const fn quota(self) -> usize {
        match self {
            Self::Shared | Self::Managers => 16 << 20,
            Self::Inbox(_) | Self::Outbox(_) => 512 << 10,
        }
    }

    /// Returns the node with which this area is deleted.
    pub(crate) const fn node(self) -> Option<NodeId> {
        match self {
            Self::Shared | Self::Managers => None,
            Self::Inbox(node) | Self::Outbox(node) => Some(node),
        }
    }
}

impl fmt::Display for Area {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Shared => f.write_str("the shared area"),
            Self::Managers => f.write_str("the managers' area"),
            Self::Inbox(node) => write!(f, "the inbox of node {node}"),
            Self::Outbox(node) => write!(f, "the outbox of node {node}"),
        }
    }
}

fn node_after(prefix: &str, key: &str) -> Option<NodeId> {
    let (node, _) = key.strip_prefix(prefix)?.split_once('/')?;
    node.parse().ok()
}

/// The prefix of the managers' area.
pub const MANAGERS_PREFIX: &str = "private/managers/";
/// The common prefix of all inboxes.
pub const INBOXES_PREFIX: &str = "private/inbox/";
/// The common prefix of all outboxes.
pub const OUTBOXES_PREFIX: &str = "private/outbox/";
pub(super) const PRIVATE_PREFIX: &str = "private/";
