//! Types shared between the handles and the driver.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::AtomicUsize;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use ::tokio::sync::oneshot;
use bytes::Bytes;

use crate::output::Stats;
use crate::{
    ApplyError, Health, MemberChange, MemberId, ProposeError, RestoreError, Snapshot, StoreError,
};

/// The result of a command that has been committed and applied locally.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Applied {
    /// Its index in the log.
    pub index: u64,
    /// The reply of the state machine.
    pub reply: Vec<u8>,
}

/// An error that forced a member to stop.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FatalError {
    /// The log store failed. This member has not acknowledged anything that it could not write.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The state machine rejected a snapshot from the leader.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The state machine cannot apply a command.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// The state machine or the store has panicked, with this message.
    #[error("the state machine or the store has panicked: {0}")]
    Panic(String),
    /// Entries that this member once acknowledged are missing from its log; see
    /// [`Event::LogLost`](crate::Event::LogLost).
    #[error("{LOG_LOST}")]
    LogLost,
}

impl FatalError {
    /// Whether the log is unusable, so that this member has to rejoin as a new one.
    #[must_use]
    pub fn is_log_lost(&self) -> bool {
        match self {
            Self::LogLost => true,
            Self::Store(error) => error.is_damaged(),
            Self::Restore(_) | Self::Apply(_) | Self::Panic(_) => false,
        }
    }
}

/// Calls application code and turns a panic into a fatal error. Asserting unwind safety is fine
/// because the member then stops.
pub(super) fn catch_panic<T>(call: impl FnOnce() -> T) -> Result<T, FatalError> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| FatalError::Panic(message_of(&*panic)))
}

fn message_of(panic: &(dyn Any + Send)) -> String {
    // The payload is a `String` if the panic message was formatted, and a `&str` if it was a literal.
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    let literal = panic.downcast_ref::<&str>().copied();
    formatted.or(literal).unwrap_or("no message").to_owned()
}

/// A request from a handle to the driver.
pub(super) enum Request {
    ProposeAsLeader {
        command: Bytes,
        reply: Reply<Applied>,
    },
    Propose {
        command: Bytes,
        reply: Reply<Applied>,
    },
    ChangeMembers {
        change: MemberChange,
        reply: Reply<Applied>,
    },
    Read {
        reply: Reply<u64>,
    },
    /// Take a snapshot for a backup.
    Snapshot {
        reply: Reply<Snapshot>,
    },
    /// The reply tells the caller how long to wait for the transfer.
    TransferLeadership {
        to: MemberId,
        reply: Reply<Duration>,
    },
    Receive {
        message: Bytes,
        is_from_former_member: bool,
    },
    /// An input without a reply.
    Input(crate::Input),
    Stop {
        reply: oneshot::Sender<()>,
    },
}

pub(super) type Reply<T> = oneshot::Sender<Result<T, ProposeError>>;

pub(super) struct Shared<S> {
    pub(super) state_machine: Mutex<S>,
    pub(super) fatal_error: OnceLock<FatalError>,
    pub(super) stats: Mutex<Stats>,
    pub(super) health: Mutex<Health>,
    /// Total length of the received messages that the driver has not handled yet.
    pub(super) queued_bytes: AtomicUsize,
    pub(super) dropped_messages: AtomicUsize,
}

impl<S> Shared<S> {
    pub(super) fn new(state_machine: S) -> Self {
        Self {
            state_machine: Mutex::new(state_machine),
            fatal_error: OnceLock::new(),
            stats: Mutex::new(Stats::default()),
            health: Mutex::default(),
            queued_bytes: AtomicUsize::new(0),
            dropped_messages: AtomicUsize::new(0),
        }
    }

    pub(super) fn state_machine(&self) -> MutexGuard<'_, S> {
        lock(&self.state_machine)
    }
}

/// Locks a mutex, ignoring poisoning. A panic in the state machine is reported as a `FatalError` instead.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) const LOG_LOST: &str = "the log of this member was lost; remove the member from the cluster, and add it again with an empty log and a new id";
