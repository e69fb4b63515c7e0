//! Disaster recovery after a permanent loss of quorum.

use std::hash::{BuildHasher as _, RandomState};

use bytes::Bytes;

use crate::log::{
    Entry, HardState, MAX_CONTEXT_LEN, MAX_SNAPSHOT_LEN, MemberChange, Members, Payload,
    PersistentState, Snapshot,
};
use crate::output::{Persist, PersistId};
use crate::{ApplyError, LogStore, MemberId, RestoreError, ResumeError, StateMachine, StoreError};

/// Turns a surviving member into the only member of its cluster.
///
/// ```no_run
/// use std::path::Path;
/// use overlay_raft::{MemberId, RedbLog, SoleMember, SoleMemberError, StateMachine};
///
/// /// Run this on the stopped survivor. When it resumes, it forms the cluster on its own.
/// fn recover(id: MemberId, dir: &Path, state_machine: impl StateMachine) -> Result<(), SoleMemberError> {
///     let member = SoleMember { id, context: b"10.0.0.1:2377".to_vec(), command: "members 2 and 3 are lost".into() };
///     member.rewrite_log(&mut RedbLog::open(dir)?, state_machine)
/// }
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SoleMember {
    /// Its id, which stays the same.
    pub id: MemberId,
    /// Its context, as in [`MemberChange::Add`].
    pub context: Vec<u8>,
    /// The first command of the new cluster, for instance one that tells the state machine about
    /// the lost members.
    pub command: Bytes,
}

/// Why recovery failed. The log is unchanged.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SoleMemberError {
    /// The log cannot be read or written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The state machine rejected the stored snapshot.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The state machine could not apply a logged command.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// The log belongs to another member.
    #[error(transparent)]
    Resume(#[from] ResumeError),
    /// Restoring would overwrite a log, which may be newer than the snapshot.
    #[error("the store already contains a log; move it aside, or restore into another store")]
    NotEmpty,
    /// There is no log, or this member has not received the state of the cluster yet.
    #[error("the log of this member does not contain the state of the cluster")]
    NoState,
    /// The context or the new snapshot is larger than its limit.
    #[error("{object} has {len} bytes; the limit is {max} bytes")]
    TooLarge {
        /// What was too large.
        object: &'static str,
        /// Its size in bytes.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
}

impl SoleMember {
    /// Like [`rewrite_log`](Self::rewrite_log), but initialises an empty store from a snapshot,
    /// which may have been taken on any member.
    ///
    /// # Errors
    ///
    /// See [`SoleMemberError`].
    pub fn restore(
        self,
        snapshot: Snapshot,
        store: &mut impl LogStore,
        state_machine: impl StateMachine,
    ) -> Result<(), SoleMemberError> {
        if store
            .load()?
            .is_some_and(|stored| stored.snapshot.is_some())
        {
            return Err(SoleMemberError::NotEmpty);
        }

        let hard_state = HardState {
            member: self.id,
            term: snapshot.term,
            vote: None,
            commit: snapshot.index,
        };
        let state = PersistentState {
            hard_state,
            snapshot: Some(snapshot),
            entries: Vec::new(),
        };

        store.save(&[self.first_write(state, state_machine)?])?;
        Ok(())
    }

    /// Rewrites a stopped member's log so that it resumes as the only member. Use this only if a
    /// majority is gone for good.
    ///
    /// Every entry in the local log is kept, since any of them may have been committed. Entries
    /// that only the other members had are lost, and their ids cannot be used again.
    ///
    /// The result is a cluster with a new [id](crate::Status::cluster). If the other members are not gone
    /// after all, the two sides reject each other's messages and both keep their state.
    ///
    /// # Errors
    ///
    /// See [`SoleMemberError`].
    pub fn rewrite_log(
        self,
        store: &mut impl LogStore,
        state_machine: impl StateMachine,
    ) -> Result<(), SoleMemberError> {
        let state = store.load()?.ok_or(SoleMemberError::NoState)?;
        state.check_owner(self.id, None)?;
        store.save(&[self.first_write(state, state_machine)?])?;
        Ok(())
    }

    /// Builds the write that replaces the whole log with a snapshot and one entry.
    fn first_write(
        self,
        state: PersistentState,
        mut state_machine: impl StateMachine,
    ) -> Result<Persist, SoleMemberError> {
        let former = state.snapshot.ok_or(SoleMemberError::NoState)?;
        check_len("the context", self.context.len(), MAX_CONTEXT_LEN)?;

        state_machine.restore(&former.data)?;
        let mut index = former.index;
        let mut term = former.term;

        // Mark every other id that has ever appeared in the log as removed.
        let mut removed = former.membership.removed;
        removed.extend(former.membership.members.into_keys());

        // Replay the whole log, including entries that are not known to be committed here, because
        // the lost members may have committed them.
        for entry in state
            .entries
            .into_iter()
            .filter(|entry| entry.index > former.index)
        {
            index = entry.index;
            term = entry.term;
            match entry.payload {
                Payload::Command(command) | Payload::Forwarded { command, .. } => {
                    state_machine.apply(index, &command)?;
                }
                Payload::Change(MemberChange::Add { id, .. }) => {
                    removed.insert(id);
                }
                Payload::Change(MemberChange::Remove { .. })
                | Payload::Promotion(_)
                | Payload::Empty => {}
            }
        }

        removed.remove(&self.id);
        let data = Bytes::from(state_machine.snapshot());
        check_len("the snapshot", data.len(), MAX_SNAPSHOT_LEN)?;

        let members = [(self.id, self.context)].into();
        let membership = Members {
            members,
            removed,
            // Every `RandomState` is keyed differently.
            cluster: RandomState::new().hash_one(self.id).max(1),
            ..Members::default()
        };

        Ok(Persist {
            id: PersistId(0),
            hard_state: HardState {
                commit: index,
                ..state.hard_state
            },
            snapshot: Some(Snapshot {
                index,
                term,
                membership,
                data,
            }),
            first_index: u64::MAX,
            entries: vec![Entry {
                index: index + 1,
                term,
                payload: Payload::Command(self.command),
            }],
        })
    }
}

fn check_len(object: &'static str, len: usize, max: usize) -> Result<(), SoleMemberError> {
    if len > max {
        Err(SoleMemberError::TooLarge { object, len, max })
    } else {
        Ok(())
    }
}
