//! Every deadline and delay in the life of an attachment.

use std::time::Duration;

use crate::election::{ELECTION_TIME, LEADER_TIMEOUT};

/// Every call is answered within this time, even if the disk or the kernel hangs.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a call waits for a data plane that is paused, as it is for up to 3.3 s after a restart.
pub const DATA_PLANE_TIMEOUT: Duration = Duration::from_secs(10);
/// A session that follows a redirect is back within milliseconds, so a gap this short does not mean that the leader
/// is lost.
pub const RECONNECT_TIME: Duration = Duration::from_millis(100);

/// How long `attach` waits for addresses.
pub(super) const GRANT_TIMEOUT: Duration = LEADER_TIMEOUT;
/// A substitute grant may lack the workload's DNS names, so `attach` first waits out an election.
pub(super) const SUBSTITUTE_DELAY: Duration = ELECTION_TIME;
/// How long a connected workload waits for the other hosts and for the disk. It works without either.
pub(super) const INTRODUCTION_TIMEOUT: Duration = Duration::from_secs(6);
/// How long a call waits for this node's own DNS answers to change.
pub(super) const TABLES_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a call whose outcome is decided waits for the managers to record it.
pub(super) const CONFIRMATION_TIMEOUT: Duration = ELECTION_TIME;
/// How long a node that leaves the swarm waits for its attachments and grants to go.
pub const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay after a request that has failed, or whose address is in quarantine.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The delay before a request that was accepted is repeated, if no assignment confirms it.
pub(super) const RESEND_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before repeating what no caller is waiting for.
pub(super) const SLOW_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The delay for a running attachment that the managers reject. It is long because each attempt is a Raft entry.
pub(super) const REJECTED_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Limits the log entries that a flapping member can cause.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// All grants are reviewed once they have not changed for this long, so that a burst of calls or a short job
/// does not pay for spares.
pub(super) const REVIEW_DELAY: Duration = Duration::from_millis(100);
/// Constant changes put a review off for no longer than this.
pub(super) const MAX_REVIEW_DELAY: Duration = Duration::from_secs(1);
/// Dormant grants expire even if nothing else happens.
pub(super) const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
