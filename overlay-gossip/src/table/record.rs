//! Records and their phases.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;

use crate::{NetworkId, NodeName};

/// An entry of a replicated table. Only its owner writes it.
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Record {
    /// The network whose nodes store the record.
    pub network: NetworkId,
    /// The name of the table.
    pub table: String,
    /// The key; each owner has its own keys.
    pub key: String,
    /// The node that wrote the record.
    pub owner: NodeName,
    /// Grows with each write of the owner, also across restarts.
    pub version: u64,
    /// The phase of what the record describes.
    pub phase: Phase,
    /// The content.
    pub value: Bytes,
    /// The owner is dead, or has restarted and not published the record again.
    pub stale: bool,
}

/// Identifies a record among those of one owner.
#[derive(Clone, Copy, Debug)]
pub struct RecordKey<'a> {
    /// The network.
    pub network: &'a NetworkId,
    /// The name of the table, 1 to 255 bytes.
    pub table: &'a str,
    /// The key in the table, at most 255 bytes.
    pub key: &'a str,
}

/// Phases of what a record describes, in their order. A record can change between
/// [`Ready`](Self::Ready) and [`Draining`](Self::Draining) in both directions, as a health check
/// decides. It starts again only after it was [`Gone`](Self::Gone).
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "lowercase"))]
pub enum Phase {
    /// Not ready for traffic yet.
    Starting,
    /// Ready for traffic.
    Ready,
    /// Existing connections continue; there are no new ones.
    Draining,
    /// The record is withdrawn.
    Gone,
}

/// The text is not a [`Phase`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("a phase is one of starting, ready, draining, gone")]
pub struct PhaseError;

impl Phase {
    const ALL: [Self; 4] = [Self::Starting, Self::Ready, Self::Draining, Self::Gone];

    pub(crate) fn to_wire(self) -> u8 {
        match self {
            Self::Starting => 0,
            Self::Ready => 1,
            Self::Draining => 2,
            Self::Gone => 3,
        }
    }

    pub(crate) fn from_wire(phase: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|known| known.to_wire() == phase)
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Ready => "ready",
            Self::Draining => "draining",
            Self::Gone => "gone",
        }
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Phase {
    type Err = PhaseError;

    fn from_str(text: &str) -> Result<Self, PhaseError> {
        Self::ALL
            .into_iter()
            .find(|phase| phase.as_str() == text)
            .ok_or(PhaseError)
    }
}
