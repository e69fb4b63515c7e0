//! Invalid and manipulated messages. No member panics.

use std::time::{Duration, Instant};

use bytes::Bytes;
use overlay_raft::{
    Action, Config, Consensus, Input, InputError, MemberChange, MemberId, Output, PersistentState,
    ProposalId, Role,
};
use proptest::prelude::*;

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn random_bytes_are_rejected(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let mut pair = Pair::new(1);
        let result = pair.members[0].handle_input(pair.now, Input::Message(bytes.into()));
        prop_assert!(result.is_err());
    }

    /// Real messages with one changed byte arrive at both members, in any order and repeatedly.
    #[test]
    fn manipulated_messages_do_not_cause_a_panic(
        seed in any::<u64>(),
        edits in proptest::collection::vec((any::<usize>(), any::<usize>(), any::<u8>(), any::<bool>()), 1..60),
    ) {
        let mut pair = Pair::new(seed);
        pair.run(40);
        for (which, position, value, to) in edits {
            let Some(original) = pair.messages.get(which % pair.messages.len().max(1)).cloned() else { continue };
            let mut bytes = original.to_vec();
            let len = bytes.len();
            let range = if position % 2 == 0 { len } else { len.min(64) }; // the header more often
            bytes[position / 2 % range] = value;
            let now = pair.now;
            let _ = pair.members[usize::from(to)].handle_input(now, Input::Message(bytes.into()));
            pair.run(1);
        }
        pair.run(20);
    }
}

#[test]
fn truncated_messages_are_rejected() {
    let mut pair = Pair::new(3);
    pair.run(30);
    assert!(pair.messages.len() > 20);
    for message in pair.messages.clone() {
        for len in 0..message.len() {
            let result =
                pair.members[1].handle_input(pair.now, Input::Message(message.slice(..len)));
            assert!(
                matches!(result, Err(InputError::Malformed(_))),
                "{len} of {}: {result:?}",
                message.len()
            );
        }
    }
}

#[test]
fn a_message_for_another_member_is_rejected() {
    let mut pair = Pair::new(4);
    pair.run(30);
    let for_second = pair
        .messages
        .iter()
        .find(|message| message[9] == 2)
        .cloned()
        .unwrap();
    let result = pair.members[0].handle_input(pair.now, Input::Message(for_second));
    assert_eq!(result, Err(InputError::WrongReceiver { to: id(2) }));
    assert_eq!(pair.members[0].stats().rejected, 1);
}

/// The connection's peer has lost its rights, but the message names a member as its sender.
#[test]
fn a_former_member_cannot_send_messages_as_a_member() {
    let mut pair = Pair::new(4);
    pair.run(30);
    let message = pair
        .messages
        .iter()
        .rev()
        .find(|message| message[9] == 2)
        .cloned()
        .unwrap();
    let result = pair.members[1].handle_input(pair.now, Input::FormerMemberMessage(message));
    assert_eq!(result, Err(InputError::UnknownSender { from: id(1) }));
}

/// Member 2 has lost its directory and has created a cluster of its own.
#[test]
fn messages_of_another_cluster_are_rejected() {
    let mut pair = Pair::new(6);
    pair.run(30);
    let state = PersistentState::bootstrap(id(2), vec![2], Bytes::new(), 2);
    let mut other = Consensus::new(Config::new(id(2)), state, pair.now, 7).unwrap();
    let status = other.status();
    for message in pair.messages.iter().filter(|message| message[9] == 2) {
        let result = other.handle_input(pair.now, Input::Message(message.clone()));
        assert_eq!(result, Err(InputError::OtherCluster { from: id(1) }));
    }
    assert_eq!(other.status(), status);
}

#[test]
fn a_commit_index_after_the_end_of_the_log_means_that_entries_were_lost() {
    let mut pair = Pair::new(5);
    pair.run(30);
    let heartbeat = pair
        .messages
        .iter()
        .rev()
        .find(|m| m[1] == 6 && m[9] == 2)
        .cloned()
        .unwrap();
    let mut bytes = heartbeat.to_vec();
    bytes[50..58].copy_from_slice(&1_000_000u64.to_be_bytes());
    let result = pair.members[1].handle_input(pair.now, Input::Message(bytes.into()));
    assert_eq!(result, Err(InputError::LogLost));
    assert_eq!(pair.members[1].status().role, Role::LogLost);
}

/// Two members with a perfect disk and network.
struct Pair {
    now: Instant,
    members: Vec<Consensus>,
    /// The first 400 sent messages.
    messages: Vec<Bytes>,
    proposal_count: u64,
}

impl Pair {
    fn new(seed: u64) -> Self {
        let now = Instant::now();
        let first = PersistentState::bootstrap(id(1), vec![1], Bytes::from_static(b"state"), 1);
        let config = |n| Config {
            snapshot_every: 10,
            keep_entries: 2,
            ..Config::new(id(n))
        };
        let members = vec![
            Consensus::new(config(1), first, now, seed).unwrap(),
            Consensus::new(config(2), PersistentState::default(), now, seed ^ 1).unwrap(),
        ];
        let mut pair = Self {
            now,
            members,
            messages: Vec::new(),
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

    fn run(&mut self, ticks: u32) {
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

    fn handle_outputs(&mut self) {
        for _ in 0..200 {
            let mut is_idle = true;
            for index in 0..2 {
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

fn id(n: u64) -> MemberId {
    MemberId::new(n).unwrap()
}
