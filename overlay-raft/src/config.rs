use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::{MAX_CONTEXT_LEN, MemberId, ResumeError};

/// The settings of one member. All members of a cluster should use the same timings.
///
/// ```
/// use overlay_raft::{Config, MemberId};
///
/// let mut config = Config::new(MemberId::new(1)?);
/// config.snapshot_every = 1000;
/// assert_eq!(config.election_ticks, 10);
/// # Ok::<(), overlay_raft::MemberIdError>(())
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The id of this member.
    pub id: MemberId,
    /// The existing cluster that this member belongs to, from [`Status::cluster`](crate::Status::cluster).
    /// If it is set, the member does not start from another cluster's log, join another cluster or
    /// found a new one. Set it if several of your clusters use the same member ids.
    pub cluster: Option<u64>,
    /// This member's current context, usually its address, of at most [`MAX_CONTEXT_LEN`] bytes.
    ///
    /// Whenever the log has a different context for this member, the member has the cluster record this one, so it
    /// overrides a context that was given for a join or a membership change. That needs a leader, and this member must
    /// still know the current address of at least one other. Wait until [`Status::members`](crate::Status::members)
    /// shows the change before you move the next member.
    pub context: Option<Vec<u8>>,
    /// The length of a tick, the unit of the timings below. Defaults to 100 ms (SwarmKit uses 1 s).
    pub tick: Duration,
    /// The minimum election timeout. A follower starts an election if it hears no heartbeat for a
    /// random time between this and twice this. Defaults to 10, as in SwarmKit.
    pub election_ticks: u32,
    /// How long the leader may be silent before a follower is willing to vote for someone else. If
    /// a majority agrees, the leader is replaced without waiting for the election timeout.
    ///
    /// Followers always wait at least two heartbeat intervals, and twice the longest delay they
    /// have seen in the last 3,000 ticks. Defaults to 4; a value of `election_ticks` or more
    /// disables this.
    pub suspicion_ticks: u32,
    /// The leader's heartbeat interval, which must be less than `election_ticks`. Defaults to 2.
    pub heartbeat_ticks: u32,
    /// How long to wait before resending an unacknowledged snapshot or long command. The same amount is added
    /// for each MiB of a snapshot. Once the transport reports [progress](crate::Input::PartialMessage), a message is
    /// instead resent when it has stood still for twice this time. Defaults to 50.
    pub snapshot_resend_ticks: u32,
    /// The number of log entries between snapshots. Defaults to 10,000, as in SwarmKit.
    ///
    /// To keep snapshots of a large state affordable, the entries must also add up to four times
    /// the size of the last snapshot. Regardless of their number, a snapshot is taken once they
    /// reach both 16 MiB and the size of the last snapshot.
    pub snapshot_every: u64,
    /// How many entries to keep from before a snapshot, so that slow followers can catch up without
    /// it. Defaults to 500, as in SwarmKit.
    pub keep_entries: u64,
    /// How long a proposal may take, including the wait for a leader. On a slow disk, the time for
    /// four writes is added, and on a slow link it counts from the last progress of a long message.
    /// Defaults to 25 s, as in SwarmKit.
    pub proposal_timeout: Duration,
    pub(crate) admit: AdmitHook,
}

/// See [`Config::set_admit`].
#[derive(Clone)]
pub(crate) struct AdmitHook(pub(crate) Arc<dyn Fn(MemberId, Bytes) -> Option<Bytes> + Send + Sync>);

impl fmt::Debug for AdmitHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AdmitHook")
    }
}

impl Config {
    /// Creates the default configuration for the member `id`.
    #[must_use]
    pub fn new(id: MemberId) -> Self {
        Self {
            id,
            cluster: None,
            context: None,
            tick: Duration::from_millis(100),
            election_ticks: 10,
            suspicion_ticks: 4,
            heartbeat_ticks: 2,
            snapshot_resend_ticks: 50,
            snapshot_every: 10_000,
            keep_entries: 500,
            proposal_timeout: Duration::from_secs(25),
            admit: AdmitHook(Arc::new(|_, command| Some(command))),
        }
    }

    /// Sets a hook with which this member, while it leads, validates or rewrites each command before appending it
    /// to the log. Without a hook, all commands are accepted unchanged.
    ///
    /// The hook gets the member that proposed the command, which may be the leader itself. Returning `None`, or more
    /// than [`MAX_COMMAND_LEN`](crate::MAX_COMMAND_LEN) bytes, fails the proposal with
    /// [`ProposeError::Refused`](crate::ProposeError::Refused). The hook must not block, and it sees a command again
    /// if the proposal is retried. Give every member the same one, since any of them may lead. If the hook panics, the
    /// tokio driver refuses the command.
    ///
    /// ```
    /// use overlay_raft::{Config, MemberId};
    ///
    /// let max_len = 4096;
    /// let mut config = Config::new(MemberId::new(1)?);
    /// config.set_admit(move |_, command| (command.len() <= max_len).then_some(command));
    /// # Ok::<(), overlay_raft::MemberIdError>(())
    /// ```
    pub fn set_admit(
        &mut self,
        admit: impl Fn(MemberId, Bytes) -> Option<Bytes> + Send + Sync + 'static,
    ) {
        self.admit = AdmitHook(Arc::new(admit));
    }

    pub(crate) fn proposal_ticks(&self) -> u64 {
        let ticks = self.proposal_timeout.as_nanos() / self.tick.as_nanos().max(1);
        u32::try_from(ticks).unwrap_or(u32::MAX).into()
    }

    pub(crate) fn to_engine(&self, applied: u64) -> Result<raft::Config, ResumeError> {
        let config = raft::Config {
            id: self.id.get(),
            election_tick: engine_ticks(self.election_ticks),
            heartbeat_tick: engine_ticks(self.heartbeat_ticks),
            applied,
            max_size_per_msg: 1 << 20,
            max_inflight_msgs: 256,
            // A leader that loses contact with the majority steps down.
            check_quorum: true,
            // A member that returns from a partition cannot depose a healthy leader with its higher term.
            pre_vote: true,
            batch_append: true,
            max_uncommitted_size: 64 << 20,
            max_committed_size_per_ready: 16 << 20,
            ..raft::Config::default()
        };

        config.validate().map_err(|error| ResumeError::Config {
            reason: error.to_string(),
        })?;
        if self.tick.is_zero() {
            return Err(ResumeError::Config {
                reason: "tick must be greater than 0".to_owned(),
            });
        }
        if self
            .context
            .as_ref()
            .is_some_and(|context| context.len() > MAX_CONTEXT_LEN)
        {
            return Err(ResumeError::Config {
                reason: format!("the context must be at most {MAX_CONTEXT_LEN} bytes"),
            });
        }

        Ok(config)
    }
}

/// Converts a tick count for the engine. The fallback leaves headroom because the engine doubles
/// it.
fn engine_ticks(ticks: u32) -> usize {
    usize::try_from(ticks).unwrap_or(usize::MAX / 4)
}
