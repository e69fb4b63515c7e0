//! The transport protocol of a port.

use std::fmt;

use serde::{Deserialize, Serialize};
use swarm_state::spec;

/// The transport protocol of a published port or a host port.
#[derive(
    Clone, Copy, Debug, Default, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize,
)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Protocol {
    /// TCP.
    #[default]
    Tcp,
    /// UDP.
    Udp,
    /// SCTP.
    Sctp,
}

impl Protocol {
    pub(crate) const fn from_spec(protocol: spec::Protocol) -> Self {
        match protocol {
            spec::Protocol::Tcp => Self::Tcp,
            spec::Protocol::Udp => Self::Udp,
            spec::Protocol::Sctp => Self::Sctp,
        }
    }

    pub(crate) const fn to_spec(self) -> spec::Protocol {
        match self {
            Self::Tcp => spec::Protocol::Tcp,
            Self::Udp => spec::Protocol::Udp,
            Self::Sctp => spec::Protocol::Sctp,
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.to_spec().as_str())
    }
}
