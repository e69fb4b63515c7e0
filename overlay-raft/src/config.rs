use std::time::Duration;

use bytes::Bytes;

use crate::{MemberId, ResumeError};

/// Settings of one member. All members of a cluster should have the same times.
///
/// ```
/// use overlay_raft::{Config, MemberId};
///
/// let config = Config { snapshot_every: 1000, ..Config::new(MemberId::new(1)?) };
/// assert_eq!(config.election_ticks, 10);
/// # Ok::<(), overlay_raft::MemberIdError>(())
/// ```
#[derive(Clone, Debug)]
pub struct Config {
    /// The id of this member.
    pub id: MemberId,
    /// The present context of this member, if the one in the log can be old, for instance after a
    /// change of its address. The others use it from the first message on. At most
    /// [`MAX_CONTEXT_LEN`](crate::MAX_CONTEXT_LEN) bytes.
    pub context: Option<Vec<u8>>,
    /// Unit of the times in ticks. 100 ms; SwarmKit has 1 s.
    pub tick: Duration,
    /// Minimum election timeout: a follower that receives no heartbeat for a random time between
    /// this and twice this starts an election. 10, as SwarmKit.
    pub election_ticks: u32,
    /// A follower that receives nothing from the leader for this time votes for another member. If
    /// a majority does, the leader is replaced before the election timeout. After delayed messages
    /// of a leader, followers wait twice the delay instead, for 3,000 ticks. Default 4. Followers
    /// wait at least two heartbeat intervals. A value of `election_ticks` or more turns this off.
    pub suspicion_ticks: u32,
    /// Interval between the heartbeats of the leader, less than `election_ticks`. 1, as SwarmKit.
    pub heartbeat_ticks: u32,
    /// Time after which a snapshot is sent again if its receiver has not acknowledged it. 50, and
    /// the same again for each MiB of the snapshot.
    pub snapshot_resend_ticks: u32,
    /// Number of log entries after which a new snapshot is taken, if their commands are four times
    /// as long as the last snapshot. A snapshot is also taken after 16 MiB of commands, or more if
    /// the last one was longer. 10,000, as SwarmKit.
    pub snapshot_every: u64,
    /// Number of log entries before the snapshot that are kept for slow followers. 500, as
    /// SwarmKit.
    pub keep_entries: u64,
    /// How long a proposal waits for a leader and for its result. Four writes of a slow disk are
    /// added. 25 s, as SwarmKit.
    pub proposal_timeout: Duration,
    /// The leader passes each command of another member through this function before it appends
    /// it, for instance to insert its own time. `None` refuses the command with
    /// [`ProposeError::Refused`](crate::ProposeError::Refused). By default it changes nothing.
    pub admit: fn(Bytes) -> Option<Bytes>,
}

impl Config {
    /// The default settings, which are documented at the fields.
    #[must_use]
    pub fn new(id: MemberId) -> Self {
        Self {
            id,
            context: None,
            tick: Duration::from_millis(100),
            election_ticks: 10,
            suspicion_ticks: 4,
            heartbeat_ticks: 1,
            snapshot_resend_ticks: 50,
            snapshot_every: 10_000,
            keep_entries: 500,
            proposal_timeout: Duration::from_secs(25),
            admit: Some,
        }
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
            check_quorum: true,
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

        Ok(config)
    }
}

/// Converts a number of ticks for the engine, which doubles it: the limit leaves room for that.
fn engine_ticks(ticks: u32) -> usize {
    usize::try_from(ticks).unwrap_or(usize::MAX / 4)
}
