use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Instant;

use ::tokio::sync::{mpsc, watch};
use bytes::Bytes;

use super::applier::{Applier, Publisher};
use super::disk_writer::DiskWriter;
use super::driver::{Driver, WaitingCallers};
use super::raft::Raft;
use super::request::{LOG_LOST, Shared, catch_panic};
use super::spans::in_current_span;
use crate::output::{Persist, PersistId, Status, Transmit};
use crate::{
    Config, Consensus, LogStore, MAX_CONTEXT_LEN, MAX_SNAPSHOT_LEN, Payload, PersistentState,
    RestoreError, ResumeError, StateMachine, StoreError,
};

/// How a member starts.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Start {
    /// Found a new cluster and become its leader. The store must be empty.
    ///
    /// Do this only at an operator's request, never just because the store is empty. Otherwise a
    /// member that has lost its disk would start a second cluster and accept writes that the real
    /// one never sees.
    Bootstrap {
        /// This member's context, typically the address at which the others reach it.
        context: Vec<u8>,
    },
    /// Start as a new member that will [join](Raft::join) or be [added](Raft::add_member). The
    /// id must not have been used before. The store must be empty, or hold a join that did not
    /// complete, which then continues.
    Join,
    /// Resume from the stored state after a restart.
    Resume,
}

/// Why a member could not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The log cannot be opened or read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The stored state is invalid or not this member's, or the configuration is invalid.
    #[error(transparent)]
    Resume(#[from] ResumeError),
    /// The state machine rejected the stored snapshot.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// A new member needs an empty store.
    #[error("the store already contains a member's log; resume this member, or use another store")]
    NotEmpty,
    /// There is no log to resume from. Continuing without it could help elect a leader that lacks
    /// committed entries.
    #[error("{LOG_LOST}")]
    LogLost,
    /// The context or the first snapshot is larger than its limit.
    #[error("{object} has {len} bytes; the limit is {max} bytes")]
    TooLarge {
        /// What was too large.
        object: &'static str,
        /// Its size in bytes.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The function was called outside a tokio runtime.
    #[error("this function must be called in a tokio runtime")]
    NoRuntime,
}

/// Like [`start_with_store`], with a [`RedbLog`](crate::RedbLog) in `dir`. Each member needs its
/// own directory.
///
/// # Errors
///
/// See [`StartError`].
#[cfg(feature = "redb")]
pub fn start<S: StateMachine>(
    config: Config,
    dir: &std::path::Path,
    start: Start,
    state_machine: S,
) -> Result<(Raft<S>, mpsc::UnboundedReceiver<Transmit>), StartError> {
    start_with_store(config, crate::RedbLog::open(dir)?, start, state_machine)
}

/// Starts a member with any [`LogStore`].
///
/// This must be called within a tokio runtime, and blocks while it reads the log. The returned
/// receiver yields the messages for other members; it is unbounded, so keep draining it.
///
/// # Errors
///
/// See [`StartError`].
#[expect(clippy::disallowed_methods, reason = "the driver provides the time")]
pub fn start_with_store<S: StateMachine>(
    mut config: Config,
    mut store: impl LogStore,
    start: Start,
    mut state_machine: S,
) -> Result<(Raft<S>, mpsc::UnboundedReceiver<Transmit>), StartError> {
    let runtime = ::tokio::runtime::Handle::try_current().map_err(|_| StartError::NoRuntime)?;

    // Check the settings before anything is saved, or a corrected second attempt would find the store in use.
    config.to_engine(0)?;
    if let Start::Bootstrap { context } = &start
        && config.context.as_ref().is_some_and(|own| own != context)
    {
        let reason = "`Start::Bootstrap` and `Config::context` have different contexts".to_owned();
        return Err(ResumeError::Config { reason }.into());
    }

    // A command that stopped the leader would be sent to its successor, and stop that too.
    let admit = config.admit.clone();
    config.set_admit(move |from, command| catch_panic(|| (admit.0)(from, command)).unwrap_or(None));

    let state = initial_state(&config, &mut store, start, &state_machine)?;
    let is_restored = state.snapshot.is_some();
    if let Some(snapshot) = &state.snapshot {
        state_machine.restore(&snapshot.data)?;
        state_machine.members_changed(snapshot.index, &snapshot.membership.members);
    }

    let proposal_timeout = config.proposal_timeout;
    let seed = random(&config);
    let mut consensus = Consensus::new(config, state, Instant::now(), seed)?;
    if is_restored {
        // Discard the initial `Restore` action, since we have already restored the snapshot.
        let _ = consensus.poll_output();
    }

    let election_timeout = consensus.election_timeout();
    let shared = Arc::new(Shared::new(state_machine));
    let (request_sender, requests) = mpsc::unbounded_channel();
    let (outgoing_sender, outgoing) = mpsc::unbounded_channel();

    // Start from 0, because the entries that `consensus` counts as applied have not reached the
    // state machine yet.
    let first_status = Status {
        applied: 0,
        ..consensus.status()
    };
    let (status_sender, status) = watch::channel(first_status.clone());
    let (applied_sender, applied) = watch::channel(0);
    let publisher = Publisher {
        status: status_sender,
        applied: applied_sender,
    };

    let driver = Driver {
        consensus,
        shared: Arc::clone(&shared),
        requests,
        outgoing: outgoing_sender,
        status: first_status,
        disk: DiskWriter::spawn(store),
        applier: Applier::spawn(Arc::clone(&shared), publisher),
        waiting: WaitingCallers::default(),
        is_disk_full: false,
    };
    runtime.spawn(in_current_span(driver.run()));

    let raft = Raft {
        requests: request_sender,
        shared,
        status,
        applied,
        proposal_timeout,
        election_timeout,
    };
    Ok((raft, outgoing))
}

/// Loads the stored state, or creates and saves a new one.
fn initial_state<S: StateMachine>(
    config: &Config,
    store: &mut impl LogStore,
    start: Start,
    state_machine: &S,
) -> Result<PersistentState, StartError> {
    // A log without a snapshot is what a failed join leaves behind. Its owner has never voted or
    // acknowledged anything, so the store counts as empty for any other purpose.
    let is_bootstrap = matches!(start, Start::Bootstrap { .. });
    let stored = store.load()?.filter(|stored| {
        stored.snapshot.is_some() || (stored.hard_state.member == config.id && !is_bootstrap)
    });
    if let Some(stored) = &stored {
        stored.check_owner(config.id, config.cluster)?;
    }

    let state = match (start, stored) {
        (Start::Resume, Some(stored)) => return Ok(stored),
        (Start::Resume, None) => return Err(StartError::LogLost),
        (Start::Join, Some(stored)) if !has_joined(&stored) => return Ok(stored),
        (Start::Bootstrap { .. } | Start::Join, Some(_)) => return Err(StartError::NotEmpty),
        (Start::Join, None) => PersistentState::empty(config.id),
        (Start::Bootstrap { context }, None) => {
            let data = Bytes::from(state_machine.snapshot());
            check_len("the context", context.len(), MAX_CONTEXT_LEN)?;
            check_len("the snapshot", data.len(), MAX_SNAPSHOT_LEN)?;
            PersistentState::bootstrap(config.id, context, data, random(config))
        }
    };
    state.check_owner(config.id, config.cluster)?;

    // Save even a joining member's empty state, or a restart would mistake it for a lost log.
    store.save(&[Persist {
        id: PersistId(0),
        hard_state: state.hard_state,
        snapshot: state.snapshot.clone(),
        first_index: 0,
        entries: Vec::new(),
    }])?;
    Ok(state)
}

/// Whether the owner of this log knows that it has become a voter.
fn has_joined(state: &PersistentState) -> bool {
    let Some(snapshot) = &state.snapshot else {
        return false;
    };

    let id = state.hard_state.member;
    let is_promoted = state.entries.iter().any(|entry| {
        entry.index <= state.hard_state.commit && entry.payload == Payload::Promotion(id)
    });
    is_promoted || !snapshot.membership.learners.contains(&id)
}

/// Returns a random number, relying on every `RandomState` being keyed differently.
fn random(config: &Config) -> u64 {
    RandomState::new().hash_one(config.id)
}

fn check_len(object: &'static str, len: usize, max: usize) -> Result<(), StartError> {
    if len > max {
        Err(StartError::TooLarge { object, len, max })
    } else {
        Ok(())
    }
}
