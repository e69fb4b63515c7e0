//! Logging for the `tracing` feature. The `member` field is this member and `peer` is the other
//! one.

use std::fmt;

use slog::{Key, Level, OwnedKVList, Record, Serializer};
use tracing::{debug, error, info, trace, warn};

use crate::{Event, InputError, MemberId};

pub(crate) fn event(member: MemberId, event: &Event) {
    match event {
        Event::LeaderChanged {
            term,
            leader: Some(leader),
        } if *leader == member => {
            info!(%member, term, "this member is now the leader");
        }
        Event::LeaderChanged {
            term,
            leader: Some(leader),
        } => info!(%member, term, %leader, "new leader"),
        Event::LeaderChanged { term, leader: None } => info!(%member, term, "no leader"),
        Event::HandingOver { to } => {
            warn!(%member, peer = %to, "the disk or the state machine is too slow; handing over leadership");
        }
        Event::ProposalFailed { id, error } => {
            debug!(%member, proposal = id.0, %error, "proposal failed")
        }
        Event::ReadConfirmed { id, index } => trace!(%member, read = id.0, index, "read confirmed"),
        Event::Removed => info!(%member, "this member was removed from the cluster"),
        Event::LogLost => {
            error!(%member, "this member has lost its log and has stopped participating")
        }
        Event::MemberStalled {
            id,
            acknowledged,
            commit,
            is_reachable,
        } => {
            warn!(%member, peer = %id, acknowledged, commit, is_reachable, "member is behind and not catching up");
        }
        Event::MemberRecovered { id } => {
            info!(%member, peer = %id, "member is catching up again")
        }
        Event::SnapshotTooLarge { len } => {
            warn!(%member, len, "the snapshot is too large, so the log cannot be compacted")
        }
    }
}

#[cfg(feature = "tokio")]
pub(crate) fn disk_full(member: MemberId, is_full: bool) {
    if is_full {
        error!(%member, "the disk is full; writes will resume once space is freed");
    } else {
        info!(%member, "there is space on the disk again");
    }
}

pub(crate) fn election_started(member: MemberId, term: u64) {
    info!(%member, term, "no heartbeat from a leader; this member starts an election");
}

pub(crate) fn forward_sent(member: MemberId, leader: MemberId, number: u64) {
    debug!(%member, peer = %leader, number, "forwarding a proposal to the leader");
}

pub(crate) fn forward_accepted(member: MemberId, from: MemberId, number: u64) {
    debug!(%member, peer = %from, number, "accepted a proposal");
}

pub(crate) fn forward_committed(member: MemberId, number: u64, index: u64) {
    debug!(%member, number, index, "a proposal was committed");
}

pub(crate) fn message_rejected(member: MemberId, error: &InputError) {
    debug!(%member, %error, "rejected a message");
}

/// Forwards the engine's logs under the `raft` target. Info and debug records are demoted one
/// level, because they describe every election and message in detail.
pub(crate) struct EngineRecords {
    pub(crate) member: MemberId,
}

impl slog::Drain for EngineRecords {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &Record<'_>, _: &OwnedKVList) -> Result<(), slog::Never> {
        let Self { member } = self;
        let mut fields = Fields(String::new());
        let _ = slog::KV::serialize(&record.kv(), record, &mut fields); // writing to a string does not fail
        let Fields(fields) = fields;
        let message = record.msg();

        match record.level() {
            Level::Critical | Level::Error => error!(target: "raft", %member, %fields, "{message}"),
            Level::Warning => warn!(target: "raft", %member, %fields, "{message}"),
            Level::Info => debug!(target: "raft", %member, %fields, "{message}"),
            Level::Debug | Level::Trace => trace!(target: "raft", %member, %fields, "{message}"),
        }
        Ok(())
    }
}

/// The key-value pairs of a record, flattened into one string because `tracing` needs field names at compile time.
struct Fields(String);

impl Serializer for Fields {
    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        // The engine prints whole messages and entries, including the application's commands and snapshots.
        if matches!(key, "msg" | "ents" | "conf change") {
            return Ok(());
        }

        let separator = if self.0.is_empty() { "" } else { " " };
        fmt::Write::write_fmt(&mut self.0, format_args!("{separator}{key}={value}"))
            .map_err(slog::Error::from)
    }
}
