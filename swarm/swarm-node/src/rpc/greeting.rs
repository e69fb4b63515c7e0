//! What two nodes of a swarm tell each other at the start of every connection.
//!
//! ```text
//!   node ── Hello, Greeting: the newest epoch that it knows, its address ──▶ manager
//!        ◀─ Welcome: the newest epoch that it knows, or why it refuses ─────
//! ```

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use swarm_state::{Version, VersionError};

use super::messages::Hello;
use crate::epoch::ProvenEpoch;

/// The first frame of a connection.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Opening {
    #[serde(flatten)]
    pub(crate) hello: Hello,
    /// `None` if the client is not a node yet. Then it gets no [`Welcome`].
    pub(crate) greeting: Option<Greeting>,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Greeting {
    pub(crate) epoch: ProvenEpoch,
    /// The advertised address, at which the node listens if it is a manager.
    pub(crate) addr: SocketAddr,
    #[serde(default = "Version::unknown")]
    pub(crate) version: Version,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Welcome {
    pub(crate) epoch: ProvenEpoch,
    pub(crate) refusal: Option<Refusal>,
}

/// Why a manager closes a connection after the greeting.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Refusal {
    /// The manager belongs to an older epoch.
    Replaced,
    /// A manager with the client's identity answers at another address.
    Duplicate,
    /// The client is too old or too new for this swarm.
    Version(VersionError),
}
