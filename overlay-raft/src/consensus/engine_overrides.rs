//! The only place that writes to the engine's fields.
//!
//! The engine normally changes only through ticks and messages. It has no input for the cases below, so we set its
//! public fields as its own code would. Check each function against that code when you upgrade the `raft` crate.

use std::collections::BTreeSet;

use raft::{Raft, StateRole};

use crate::MemberId;
use crate::engine_storage::EngineStorage;

/// Makes a leader count `id` as alive in its next CheckQuorum, as a heartbeat response would.
pub(super) fn mark_active(engine: &mut Raft<EngineStorage>, id: MemberId) {
    if let Some(progress) = engine.mut_prs().get_mut(id.get()) {
        progress.recent_active = true;
    }
}

/// Restarts a follower's election timeout, as a heartbeat would.
pub(super) fn restart_election_timer(engine: &mut Raft<EngineStorage>) {
    engine.election_elapsed = 0;
}

/// Counts a tick towards the election timeout. Unlike a real tick, this never starts an election.
pub(super) fn advance_election_timer(engine: &mut Raft<EngineStorage>) {
    engine.election_elapsed += 1;
}

/// Turns a pre-candidate back into the candidate of its current term. The real `votes` that it has received in
/// that term replace its tally of pre-votes.
pub(super) fn resume_candidacy(engine: &mut Raft<EngineStorage>, votes: &BTreeSet<u64>) {
    engine.state = StateRole::Candidate;
    engine.election_elapsed = 0;

    engine.mut_prs().reset_votes();
    for voter in votes {
        engine.mut_prs().record_vote(*voter, true);
    }
}
