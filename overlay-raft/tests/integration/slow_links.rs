//! Members on links that take longer for one message than any timeout.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use overlay_raft::{
    Action, Config, Consensus, Event, Input, MemberChange, Output, PersistentState, ProposalId,
};

use crate::pair::id;

const LEN: usize = 1 << 20;
/// A message of `LEN` bytes takes 35 s.
const BYTES_PER_TICK: usize = 3000;

#[test]
fn a_snapshot_crosses_the_link_once() {
    let mut link = SlowLink::new(LEN);
    link.run(400);
    assert_eq!(link.members[1].status().voters.len(), 2);
    assert_eq!(link.long_messages, 1);
}

#[test]
fn a_snapshot_that_stands_still_is_sent_again() {
    let mut link = SlowLink::new(LEN);
    link.run(100);
    link.queues.clear();
    link.run(500);
    assert_eq!(link.members[1].status().voters.len(), 2);
    assert_eq!(link.long_messages, 2);
}

#[test]
fn a_forwarded_command_crosses_once_each_way_and_causes_no_election() {
    let mut link = SlowLink::new(1);
    link.run(30);
    let term = link.members[0].status().term;

    link.propose(1);
    link.input(1, Input::Read { id: ProposalId(2) });
    link.run(750);
    assert_eq!(link.applied, 2);
    assert_eq!(link.long_messages, 2);
    assert_eq!(link.members[0].status().term, term);
    assert_eq!(link.members[1].stats().elections, 0);
}

#[test]
fn a_follower_that_was_unreachable_gets_each_entry_once() {
    let mut link = SlowLink::new(1);
    link.run(30);
    link.input(0, Input::Unreachable { member: id(2) });
    link.propose(0);
    link.run(400);
    assert_eq!(link.applied, 2);
    assert_eq!(link.long_messages, 1);
}

#[test]
fn a_snapshot_without_heartbeats_postpones_neither_elections_nor_timeouts() {
    let mut link = SlowLink::new(LEN);
    link.run(100);
    let snapshot = link.queues[&(0, 1)][0].message.clone();
    link.run(320);
    link.input(1, Input::Read { id: ProposalId(2) });

    let follower = &mut link.members[1];
    assert_eq!(follower.status().leader, Some(id(1)));
    let mut has_failed = false;
    for _ in 0..200 {
        link.now += Duration::from_millis(100);
        let part = Input::PartialMessage(snapshot.slice(..56));
        follower.handle_input(link.now, part).unwrap();
        follower.handle_timeout(link.now);
        while let Some(output) = follower.poll_output() {
            has_failed |= matches!(output, Output::Event(Event::ProposalFailed { .. }));
        }
    }
    assert_eq!(follower.status().leader, None);
    assert!(has_failed);
}

#[test]
fn a_relayed_snapshot_crosses_each_link_once() {
    let mut link = SlowLink::new(LEN);
    link.run(400);
    link.add(3);
    link.run(800);
    assert_eq!(link.members[2].status().voters.len(), 3);
    assert_eq!(link.long_messages, 3);
}

#[test]
fn a_relayed_command_crosses_each_link_once() {
    let mut link = SlowLink::new(1);
    link.run(30);
    link.add(3);
    link.run(100);
    let term = link.members[0].status().term;

    // Two links to the leader, one to the relay as a follower, and two back to the proposer.
    link.propose(2);
    link.run(1800);
    assert_eq!(link.applied, 3);
    assert_eq!(link.long_messages, 5);
    assert_eq!(link.members[0].status().term, term);
}

#[test]
fn a_relay_explains_a_delay_but_does_not_vouch_for_its_client() {
    let mut link = SlowLink::new(1);
    link.run(30);
    link.add(3);
    link.run(100);

    // The read waits behind the relay's own command, and its answer behind that command's append.
    link.propose(1);
    link.input(2, Input::Read { id: ProposalId(2) });
    link.run(200);
    assert!(!link.members[0].status().reachable[&id(3)]);

    link.run(1300);
    assert_eq!(link.applied, 3);
    assert!(link.members[0].status().reachable[&id(3)]);
}

#[test]
fn a_distant_learner_is_promoted_while_the_log_keeps_growing() {
    let mut link = SlowLink::new(1);
    link.delay = Duration::from_millis(1500);
    for number in 1..300 {
        if link.members[0].status().voters.len() == 2 {
            return;
        }
        let id = ProposalId(number);
        let command = Bytes::from_static(b"x");
        link.input(0, Input::Forward { id, command });
        link.run(1);
    }
    panic!("the learner was not promoted");
}

/// A leader and a member that it has just added. A write takes one tick, and no request may fail.
/// A third member can only be reached through the second.
struct SlowLink {
    now: Instant,
    members: [Consensus; 3],
    /// By sender and receiver.
    queues: BTreeMap<(usize, usize), VecDeque<Transfer>>,
    delay: Duration,
    disks: [Vec<Input>; 3],
    snapshot: Bytes,
    long_messages: usize,
    applied: usize,
}

struct Transfer {
    message: Bytes,
    sent_at: Instant,
    missing: usize,
}

impl SlowLink {
    fn new(snapshot_len: usize) -> Self {
        let now = Instant::now();
        let first = PersistentState::bootstrap(id(1), vec![1], Bytes::new(), 1);
        let members = [
            (1, first),
            (2, PersistentState::empty(id(2))),
            (3, PersistentState::empty(id(3))),
        ]
        .map(|(number, state)| {
            Consensus::new(Config::new(id(number)), state, now, number).unwrap()
        });
        let mut link = Self {
            now,
            members,
            queues: BTreeMap::new(),
            delay: Duration::ZERO,
            disks: Default::default(),
            snapshot: vec![0; snapshot_len].into(),
            long_messages: 0,
            applied: 0,
        };

        link.add(2);
        link
    }

    fn add(&mut self, number: u8) {
        let change = MemberChange::Add {
            id: id(number.into()),
            context: vec![number],
        };
        let id = ProposalId(0);
        self.input(0, Input::ForwardChange { id, change });
    }

    fn propose(&mut self, member: usize) {
        let id = ProposalId(1);
        let command = vec![0; LEN].into();
        self.input(member, Input::Forward { id, command });
    }

    fn run(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.now += Duration::from_millis(100);
            for member in 0..3 {
                self.members[member].handle_timeout(self.now);
                self.handle_outputs(member);
                for done in std::mem::take(&mut self.disks[member]) {
                    self.input(member, done);
                }
                for sender in 0..3 {
                    self.deliver(sender, member);
                }
            }
        }
    }

    fn deliver(&mut self, sender: usize, member: usize) {
        while let Some(queue) = self.queues.get_mut(&(sender, member))
            && let Some(transfer) = queue.front_mut()
            && transfer.sent_at + self.delay <= self.now
        {
            let message = transfer.message.clone();
            if transfer.missing > BYTES_PER_TICK {
                transfer.missing -= BYTES_PER_TICK;
                return self.input(member, Input::PartialMessage(message.slice(..56)));
            }
            queue.pop_front();
            self.input(member, Input::Message(message));
        }
    }

    fn input(&mut self, member: usize, input: Input) {
        self.members[member].handle_input(self.now, input).unwrap();
        self.handle_outputs(member);
    }

    fn handle_outputs(&mut self, member: usize) {
        while let Some(output) = self.members[member].poll_output() {
            match output {
                Output::Transmit(transmit) => {
                    let len = transmit.message.len();
                    let to = usize::try_from(transmit.to.get()).unwrap() - 1;
                    if member.abs_diff(to) == 1 {
                        self.long_messages += len / LEN;
                        self.queues
                            .entry((member, to))
                            .or_default()
                            .push_back(Transfer {
                                message: transmit.message,
                                sent_at: self.now,
                                missing: len,
                            });
                    }
                }
                Output::Action(Action::Persist(persist)) => {
                    self.disks[member].push(Input::Persisted { id: persist.id });
                }
                Output::Action(Action::TakeSnapshot { index }) => {
                    let data = self.snapshot.clone();
                    self.disks[member].push(Input::SnapshotTaken { index, data });
                }
                Output::Action(Action::Apply { .. }) => self.applied += 1,
                Output::Event(Event::ProposalFailed { error, .. }) => panic!("{error}"),
                Output::Action(_) | Output::Event(_) => {}
            }
        }
    }
}
