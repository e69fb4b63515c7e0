//! Records and their phases.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;

use crate::{NetworkId, NodeName};

/// An entry of a replicated table. Only its owner writes it.
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Record {
    /// The network whose nodes store the record.
    pub network: NetworkId,
    /// The name of the table.
    pub table: String,
    /// The key, which is scoped to the owner: different owners may use the same key.
    pub key: String,
    /// The node that wrote the record.
    pub owner: NodeName,
    /// Increases with every write, even across restarts of the owner.
    pub version: u64,
    /// The phase of what the record describes.
    pub phase: Phase,
    /// The content.
    pub value: Bytes,
    /// The owner is dead, or has restarted and not published the record again.
    pub stale: bool,
}

impl Record {
    /// Creates a ready record without a value, whose version is older than any published one.
    #[must_use]
    pub fn new(
        network: NetworkId,
        table: impl Into<String>,
        key: impl Into<String>,
        owner: NodeName,
    ) -> Self {
        Self {
            network,
            table: table.into(),
            key: key.into(),
            owner,
            version: 0,
            phase: Phase::Ready,
            value: Bytes::new(),
            stale: false,
        }
    }
}

/// Identifies a record among those of one owner.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct RecordKey<'a> {
    /// The network.
    pub network: &'a NetworkId,
    /// The name of the table, 1 to 255 bytes.
    pub table: &'a str,
    /// The key in the table, at most 255 bytes.
    pub key: &'a str,
}

/// The lifecycle phase of whatever a record describes, typically an endpoint.
///
/// A record may move back and forth between [`Ready`](Self::Ready) and
/// [`Draining`](Self::Draining), for example to follow a health check. It can only start over after
/// it has been [`Gone`](Self::Gone).
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "lowercase"))]
pub enum Phase {
    /// Not ready for traffic yet.
    Starting,
    /// Ready for traffic.
    Ready,
    /// Serving existing connections, but accepting no new ones.
    Draining,
    /// The record is withdrawn.
    Gone,
}

/// The error returned when a string does not name a [`Phase`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("unknown phase; expected starting, ready, draining or gone")]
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
