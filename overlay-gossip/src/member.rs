//! Members and their protocol versions.

use std::fmt;
use std::net::SocketAddr;

use crate::{Metadata, NodeName};

/// This node's view of a cluster member.
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Member {
    /// The member's unique name.
    pub name: NodeName,
    /// The address it listens on, for both UDP and TCP.
    pub addr: SocketAddr,
    /// Its last known state.
    pub state: MemberState,
    /// A counter that orders claims about the member. Only the member itself increments it, for
    /// example to refute a suspicion.
    pub incarnation: u32,
    /// The application data it has announced.
    pub metadata: Metadata,
    /// Its protocol versions.
    pub versions: ProtocolVersions,
}

impl Member {
    /// Describes a live member without metadata.
    #[must_use]
    pub fn new(name: NodeName, addr: SocketAddr) -> Self {
        Self {
            name,
            addr,
            state: MemberState::Alive,
            incarnation: 1,
            metadata: Metadata::default(),
            versions: ProtocolVersions::MEMBERLIST,
        }
    }
}

/// The state of a member, as in SWIM.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "lowercase"))]
pub enum MemberState {
    /// The member replies to pings.
    Alive,
    /// The member failed a probe, and will be declared dead unless it refutes the suspicion in
    /// time.
    Suspect,
    /// The member did not refute the suspicion.
    Dead,
    /// The member has left gracefully.
    Left,
}

impl MemberState {
    /// Whether the member is part of the cluster: alive or suspect.
    #[must_use]
    pub fn is_up(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }

    pub(crate) fn to_wire(self) -> u8 {
        match self {
            Self::Alive => 0,
            Self::Suspect => 1,
            Self::Dead => 2,
            Self::Left => 3,
        }
    }

    pub(crate) fn from_wire(state: u64) -> Option<Self> {
        match state {
            0 => Some(Self::Alive),
            1 => Some(Self::Suspect),
            2 => Some(Self::Dead),
            3 => Some(Self::Left),
            _ => None,
        }
    }
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Dead => "dead",
            Self::Left => "left",
        })
    }
}

/// Versions of memberlist's protocol, and of the protocol of the application above it (memberlist
/// calls that the delegate).
///
/// Two members reject each other if one speaks a version that the other one does not understand.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct ProtocolVersions {
    /// Oldest memberlist protocol that the member understands.
    pub protocol_min: u8,
    /// Newest memberlist protocol that the member understands.
    pub protocol_max: u8,
    /// Memberlist protocol that the member speaks.
    pub protocol: u8,
    /// Oldest delegate protocol that the member understands.
    pub delegate_min: u8,
    /// Newest delegate protocol that the member understands; [`ProtocolVersions::EXTENSIONS`] marks
    /// members of this crate.
    pub delegate_max: u8,
    /// Delegate protocol that the member speaks.
    pub delegate: u8,
}

impl ProtocolVersions {
    /// Value of `delegate_max` that announces tables and the other extensions of this crate. Other
    /// implementations only check that their own version is not larger.
    pub const EXTENSIONS: u8 = 0x4f;

    /// The versions of memberlist without a delegate, and [`EXTENSIONS`](Self::EXTENSIONS).
    pub const MEMBERLIST: Self = Self {
        protocol_min: 1,
        protocol_max: 5,
        protocol: 2,
        delegate_min: 0,
        delegate_max: Self::EXTENSIONS,
        delegate: 0,
    };

    /// Whether the member supports the extensions of this crate.
    #[must_use]
    pub fn has_extensions(self) -> bool {
        self.delegate_max == Self::EXTENSIONS
    }

    /// Whether the member understands datagrams with checksums, which memberlist added in protocol version 5.
    pub(crate) fn has_checksums(self) -> bool {
        self.protocol_max >= 5
    }

    pub(crate) fn to_bytes(self) -> [u8; 6] {
        [
            self.protocol_min,
            self.protocol_max,
            self.protocol,
            self.delegate_min,
            self.delegate_max,
            self.delegate,
        ]
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let &[
            protocol_min,
            protocol_max,
            protocol,
            delegate_min,
            delegate_max,
            delegate,
        ] = bytes
        else {
            return None;
        };
        Some(Self {
            protocol_min,
            protocol_max,
            protocol,
            delegate_min,
            delegate_max,
            delegate,
        })
    }

    pub(crate) fn is_valid(self) -> bool {
        self.protocol_min != 0 && self.protocol_max != 0 && self.protocol_min <= self.protocol_max
    }
}
