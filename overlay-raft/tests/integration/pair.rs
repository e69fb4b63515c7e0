//! A two-member cluster that records its messages, so that tests can corrupt and replay them.

use std::time::{Duration, Instant};

use bytes::Bytes;
use overlay_raft::{
    Action, Config, Consensus, Input, MemberChange, MemberId, Output, PersistentState, ProposalId,
    Role,
};

/// Two members with a perfect disk and network.
pub struct Pair {
    pub now: Instant,
    pub members: Vec<Consensus>,
    /// The first 400 sent messages.
    pub messages: Vec<Bytes>,
    /// The member that never finishes a write.
    pub hanging_disk: Option<usize>,
    proposal_count: u64,
}

impl Pair {
    pub fn new(seed: u64) -> Self {
        let now = Instant::now();
        let first = PersistentState::bootstrap(id(1), vec![1], Bytes::from_static(b"state"), 1);
        let config = |n| {
            let mut config = Config::new(id(n));
            config.snapshot_every = 10;
            config.keep_entries = 2;
            config
        };
        let members = vec![
            Consensus::new(config(1), first, now, seed).unwrap(),
            Consensus::new(config(2), PersistentState::empty(id(2)), now, seed ^ 1).unwrap(),
        ];
        let mut pair = Self {
            now,
            members,
            messages: Vec::new(),
            hanging_disk: None,
            proposal_count: 0,
        };
        let change = MemberChange::Add {
            id: id(2),
            context: vec![2],
        };
        pair.members[0]
            .handle_input(
                now,
                Input::ChangeMembers {
                    id: ProposalId(0),
                    change,
                },
            )
            .unwrap();
        pair.handle_outputs();
        pair
    }

    pub fn run(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.now += Duration::from_millis(100);
            for member in &mut self.members {
                member.handle_timeout(self.now);
                if member.status().role == Role::Leader {
                    self.proposal_count += 1;
                    let id = ProposalId(self.proposal_count);
                    let command = Bytes::copy_from_slice(&self.proposal_count.to_be_bytes());
                    let _ = member.handle_input(self.now, Input::Proposal { id, command });
                    let _ = member.handle_input(
                        self.now,
                        Input::Read {
                            id: ProposalId(1 << 40),
                        },
                    );
                }
            }
            self.handle_outputs();
        }
    }

    pub fn handle_outputs(&mut self) {
        for _ in 0..200 {
            let mut is_idle = true;
            for index in 0..self.members.len() {
                while let Some(output) = self.members[index].poll_output() {
                    is_idle = false;
                    self.handle_output(index, output);
                }
            }
            if is_idle {
                return;
            }
        }
    }

    fn handle_output(&mut self, index: usize, output: Output) {
        let (receiver, input) = match output {
            Output::Transmit(transmit) => {
                if self.messages.len() < 400 {
                    self.messages.push(transmit.message.clone());
                }
                (
                    transmit.to.get() as usize - 1,
                    Input::Message(transmit.message),
                )
            }
            Output::Action(Action::Persist(_)) if self.hanging_disk == Some(index) => return,
            Output::Action(Action::Persist(persist)) => {
                (index, Input::Persisted { id: persist.id })
            }
            Output::Action(Action::TakeSnapshot { index: at }) => (
                index,
                Input::SnapshotTaken {
                    index: at,
                    data: Bytes::from_static(b"state"),
                },
            ),
            Output::Action(_) | Output::Event(_) => return,
        };
        if let Some(receiver) = self.members.get_mut(receiver) {
            let _ = receiver.handle_input(self.now, input);
        }
    }
}

pub fn id(n: u64) -> MemberId {
    MemberId::new(n).unwrap()
}
