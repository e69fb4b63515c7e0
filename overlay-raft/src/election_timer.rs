use raft::{RawNode, StateRole};

use crate::engine_storage::EngineStorage;

/// Derives election timeouts from the member's seed, which makes simulations reproducible.
///
/// The engine draws its own timeout from OS randomness whenever it resets its timer, but only reads
/// it during a tick, so we overwrite it just before each one. We draw a new timeout for every term,
/// leader and election attempt.
#[derive(Debug)]
pub(crate) struct ElectionTimer {
    seed: u64,
    /// Number of timeouts chosen so far.
    count: u64,
    min_ticks: u32,
    timeout: u32,
    chosen_for: Situation,
}

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
struct Situation {
    term: u64,
    leader: u64,
    is_follower: bool,
}

impl ElectionTimer {
    pub(crate) fn new(seed: u64, election_ticks: u32) -> Self {
        let mut timer = Self {
            seed,
            count: 0,
            min_ticks: election_ticks,
            timeout: 0,
            chosen_for: Situation::default(),
        };
        timer.choose_timeout();
        timer
    }

    /// Ticks the engine and returns whether that started an election.
    pub(crate) fn tick(&mut self, node: &mut RawNode<EngineStorage>) -> bool {
        let situation = Situation {
            term: node.raft.term,
            leader: node.raft.leader_id,
            is_follower: node.raft.state == StateRole::Follower,
        };
        if situation != self.chosen_for {
            self.chosen_for = situation;
            self.choose_timeout();
        }

        let timeout = usize::try_from(self.timeout).unwrap_or(usize::MAX);
        node.raft.set_randomized_election_timeout(timeout);

        // `tick` also returns `true` when a leader has sent heartbeats.
        let is_leader = node.raft.state == StateRole::Leader;
        let has_started_election = node.tick() && !is_leader;
        if has_started_election {
            // Draw again, so that the members of a split vote do not collide a second time.
            self.choose_timeout();
        }
        has_started_election
    }

    /// Chooses a timeout between `min_ticks` and `2 * min_ticks - 1`.
    fn choose_timeout(&mut self) {
        self.count += 1;
        let offset = mix(self.seed ^ mix(self.count)) % u64::from(self.min_ticks.max(1));
        self.timeout = self.min_ticks + u32::try_from(offset).expect("it is below a u32");
    }
}

/// The SplitMix64 output function.
pub(crate) fn mix(value: u64) -> u64 {
    let mut z = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
