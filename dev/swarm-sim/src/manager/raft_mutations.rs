//! Deliberate bugs in the consensus. They are put back from outside, by withholding the messages
//! that a member with the bug would not send in time.

use std::time::Duration;

use overlay_raft::Transmit;

use super::Manager;
use crate::Mutation;

impl Manager {
    /// Whether the mutation keeps this message from being sent.
    pub(super) fn withholds(&self, transmit: &Transmit) -> bool {
        let Some(mutation) = self.mutation else {
            return false;
        };
        let health = self.raft.health();

        match transmit.message.get(KIND_OFFSET).copied() {
            Some(TIMEOUT_NOW) => mutation == Mutation::NoHandover && !health.disk_wait.is_zero(),
            Some(HEARTBEAT_RESPONSE) => {
                mutation == Mutation::HeartbeatsWaitForDisk && self.raft.is_persisting()
            }
            Some(VOTE_RESPONSE) => {
                mutation == Mutation::LateVotesIgnored && health.write_time >= ELECTION_TIMEOUT
            }
            Some(RELAYED) => mutation == Mutation::RaftNotRelayed,
            Some(_) | None => false,
        }
    }
}

const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

// From the encoding in `overlay-raft/src/wire.rs`.
const KIND_OFFSET: usize = 1;
const VOTE_RESPONSE: u8 = 4;
const HEARTBEAT_RESPONSE: u8 = 7;
const TIMEOUT_NOW: u8 = 10;
const RELAYED: u8 = 254;
