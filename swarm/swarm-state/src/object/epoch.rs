//! The epoch of a cluster: which group of managers has the authority.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Timestamp;

/// The time during which one Raft group manages a cluster. A forced new cluster and a restored
/// backup begin another epoch. A node that knows an epoch obeys no manager of a smaller one.
///
/// Epochs are ordered by time, not counted: the same backup can be restored twice, and the later
/// decision of the operator has to win. The default is the first epoch of every cluster.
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
    /// Its beginning.
    pub since: Timestamp,
    /// The address of the manager that has begun it; `None` in the first epoch.
    pub manager: Option<SocketAddr>,
}

impl Epoch {
    /// The epoch that `manager` begins now. It is greater than this one, whatever the clock says.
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
