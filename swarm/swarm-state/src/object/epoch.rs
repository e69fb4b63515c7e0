//! Epochs, which decide which group of managers is in charge of a cluster.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Timestamp;

/// A period during which one Raft group manages the cluster. Forcing a new cluster or restoring a
/// backup starts a new epoch, and a node that has seen it ignores managers from older ones.
///
/// Epochs are ordered by time rather than numbered, because the same backup can be restored twice and
/// the later restore has to win. The default value is the first epoch of every cluster.
///
/// ```
/// use swarm_state::{Timestamp, object::Epoch};
///
/// let manager = "10.0.0.1:2377".parse()?;
/// let forced = Epoch::default().next(Timestamp::from_millis(2000), manager);
/// let clock_is_late = forced.next(Timestamp::from_millis(1000), manager);
/// assert!(Epoch::default() < forced && forced < clock_is_late);
/// # Ok::<(), std::net::AddrParseError>(())
/// ```
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct Epoch {
    /// When the epoch began.
    pub since: Timestamp,
    /// The address of the manager that started the epoch, or `None` for the first one.
    pub manager: Option<SocketAddr>,
}

impl Epoch {
    /// Returns a new epoch started by `manager`. It is always greater than this one, even if the clock
    /// is behind.
    #[must_use]
    pub fn next(self, now: Timestamp, manager: SocketAddr) -> Self {
        Self {
            since: now.max(self.since.plus(Duration::from_millis(1))),
            manager: Some(manager),
        }
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.manager {
            Some(manager) => write!(f, "the epoch that {manager} began at {}", self.since),
            None => f.write_str("the first epoch"),
        }
    }
}
