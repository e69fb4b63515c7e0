//! Two members on a link that takes longer for one message than any timeout.

use std::collections::VecDeque;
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
    link.queues = Default::default();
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
    let (snapshot, _) = link.queues[1].front().unwrap().clone();
    link.run(320);
    link.input(1, Input::Read { id: ProposalId(2) });

    let follower = &mut link.members[1];
    assert_eq!(follower.status().leader, Some(id(1)));
    let mut has_failed = false;
    for _ in 0..200 {
        link.now += Duration::from_millis(100);
        let part = Input::PartialMessage(snapshot.slice(..26));
        follower.handle_input(link.now, part).unwrap();
        follower.handle_timeout(link.now);
        while let Some(output) = follower.poll_output() {
            has_failed |= matches!(output, Output::Event(Event::ProposalFailed { .. }));
        }
    }
    assert_eq!(follower.status().leader, None);
    assert!(has_failed);
}

/// A leader and a member that it has just added. A write takes one tick, and no request may fail.
struct SlowLink {
    now: Instant,
    members: [Consensus; 2],
    /// The messages for each member, and how many of their bytes are missing.
    queues: [VecDeque<(Bytes, usize)>; 2],
    disks: [Vec<Input>; 2],
    snapshot: Bytes,
    long_messages: usize,
    applied: usize,
}

impl SlowLink {
    fn new(snapshot_len: usize) -> Self {
        let now = Instant::now();
        let first = PersistentState::bootstrap(id(1), vec![1], Bytes::new(), 1);
        let members = [(1, first), (2, PersistentState::empty(id(2)))].map(|(number, state)| {
            Consensus::new(Config::new(id(number)), state, now, number).unwrap()
        });
        let mut link = Self {
            now,
            members,
            queues: Default::default(),
            disks: Default::default(),
            snapshot: vec![0; snapshot_len].into(),
            long_messages: 0,
            applied: 0,
        };

        let change = MemberChange::Add {
            id: id(2),
            context: vec![2],
        };
        let id = ProposalId(0);
        link.input(0, Input::ForwardChange { id, change });
        link
    }

    fn propose(&mut self, member: usize) {
        let id = ProposalId(1);
        let command = vec![0; LEN].into();
        self.input(member, Input::Forward { id, command });
    }

    fn run(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.now += Duration::from_millis(100);
            for member in 0..2 {
                self.members[member].handle_timeout(self.now);
                self.handle_outputs(member);
                for done in std::mem::take(&mut self.disks[member]) {
                    self.input(member, done);
                }
                self.deliver(member);
            }
        }
    }

    fn deliver(&mut self, member: usize) {
        while let Some((message, missing)) = self.queues[member].pop_front() {
            if missing > BYTES_PER_TICK {
                self.input(member, Input::PartialMessage(message.slice(..26)));
                self.queues[member].push_front((message, missing - BYTES_PER_TICK));
                return;
            }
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
                    self.long_messages += len / LEN;
                    self.queues[1 - member].push_back((transmit.message, len));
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
