//! What two nodes of a swarm tell each other at the start of every connection.
//!
//! ```text
//!   node ── Hello, Greeting: its epoch and its address ──▶ manager
//!        ◀─ Welcome: its epoch, and whether it refuses ───
//! ```

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use swarm_state::{Version, VersionError, epochs::LogPosition};

use super::messages::{Denial, Hello};
use crate::epoch::Statement;

/// The first frame of a connection.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Opening {
    #[serde(flatten)]
    pub(crate) hello: Hello,
    /// `None` if the client is not a node yet. Then it gets no [`Welcome`].
    pub(crate) greeting: Option<Greeting>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Greeting {
    /// Optional, so that a node of a distant version is refused for its version.
    #[serde(default)]
    pub(crate) statement: Statement,
    /// The advertised address, at which the node listens if it is a manager.
    pub(crate) addr: SocketAddr,
    #[serde(default = "Version::unknown")]
    pub(crate) version: Version,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Welcome {
    pub(crate) statement: Statement,
    pub(crate) has_leader: bool,
    /// What the manager knows to be committed.
    pub(crate) committed: LogPosition,
    pub(crate) refusal: Option<Refusal>,
}

/// Why a manager closes a connection after the greeting.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Refusal {
    /// The two nodes are in different epochs.
    OtherEpoch,
    /// The manager is giving way to a recovery.
    Replaced,
    /// A manager with the client's identity answers at another address.
    Duplicate,
    /// By the manager's clock, the client's certificate has expired or is not valid yet.
    OutOfDate,
    /// The cluster state does not entitle the client to this kind of connection.
    Denied(Denial),
    /// The client is too old or too new for this swarm.
    Version(VersionError),
}
