//! Members return to a copy of their log from before the others joined, as after restoring a VM snapshot.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use overlay_raft::{
    Action, Config, Consensus, Input, LogStore, MemberChange, MemoryLog, Output, PersistentState,
    ProposalId, Role,
};

use crate::pair::id;

#[test]
fn a_former_sole_voter_gives_way_whatever_its_term() {
    // The others elect their leader in term 3.
    for term in [2, 3, 9] {
        let mut cluster = Cluster::new(3);
        let mut copy = cluster.copy(1);
        cluster.add(&[2, 3]);

        cluster.cut = [1].into();
        copy.hard_state.term = term - 1;
        cluster.roll_back(1, copy);
        cluster.run(60);
        let [1, leader] = cluster.with_role(Role::Leader)[..] else {
            panic!("each side has a leader");
        };
        assert_eq!(cluster.member(leader).status().term, 3);

        cluster.heal();
        assert_eq!(cluster.with_role(Role::LogLost), [1], "term {term}");
        assert_eq!(cluster.with_role(Role::Leader), [leader], "term {term}");
    }
}

#[test]
fn a_former_sole_voter_gives_way_to_members_without_a_leader() {
    for knows_learner in [false, true] {
        let mut cluster = Cluster::new(2);
        cluster.cut = [1].into();
        if knows_learner {
            cluster.add(&[2]);
        }
        let copy = cluster.copy(1);
        cluster.heal();
        cluster.add(&[2]);

        cluster.roll_back(1, copy);
        cluster.run(60);
        assert_eq!(cluster.with_role(Role::LogLost), [1], "{knows_learner}");
    }
}

#[test]
fn a_former_quorum_gives_way_to_a_leader_that_it_should_know() {
    let mut cluster = Cluster::new(5);
    cluster.add(&[2]);
    let copies = [1, 2].map(|n| (n, cluster.copy(n)));
    cluster.add(&[3, 4, 5]);

    cluster.cut = [1, 2].into();
    for (n, mut copy) in copies {
        copy.hard_state.term += 5;
        cluster.roll_back(n, copy);
    }
    cluster.run(60);
    assert_eq!(cluster.with_role(Role::Leader).len(), 2);

    cluster.heal();
    assert_eq!(cluster.with_role(Role::LogLost), [1, 2]);
    assert_eq!(cluster.with_role(Role::Leader).len(), 1);
}

#[test]
fn removed_members_cannot_make_a_sole_voter_give_way() {
    let mut cluster = Cluster::new(3);
    cluster.add(&[2, 3]);
    let copies = [2, 3].map(|n| (n, cluster.copy(n)));
    for n in [2, 3] {
        cluster.change(MemberChange::Remove { id: id(n) });
    }

    cluster.cut = [1].into();
    for (n, copy) in copies {
        cluster.roll_back(n, copy);
    }
    cluster.run(60);
    assert_eq!(cluster.with_role(Role::Leader).len(), 2);

    cluster.heal();
    assert_eq!(cluster.with_role(Role::Leader), [1]);
}

/// Member 1 founds the cluster, and the others wait to be added.
struct Cluster {
    now: Instant,
    members: Vec<(Consensus, MemoryLog)>,
    /// One side of a partition.
    cut: BTreeSet<u64>,
}

impl Cluster {
    fn new(size: u64) -> Self {
        let now = Instant::now();
        let first = PersistentState::bootstrap(id(1), vec![1], Bytes::new(), 1);
        let others = (2..=size).map(|n| PersistentState::empty(id(n)));
        let states = [first].into_iter().chain(others);
        Self {
            now,
            members: states.map(|state| start(now, state)).collect(),
            cut: BTreeSet::new(),
        }
    }

    fn member(&mut self, n: u64) -> &mut Consensus {
        &mut self.members[n as usize - 1].0
    }

    fn copy(&mut self, n: u64) -> PersistentState {
        self.members[n as usize - 1].1.load().unwrap().unwrap()
    }

    fn roll_back(&mut self, n: u64, copy: PersistentState) {
        self.members[n as usize - 1] = start(self.now, copy);
    }

    fn with_role(&mut self, role: Role) -> Vec<u64> {
        (1..=self.members.len() as u64)
            .filter(|n| self.member(*n).status().role == role)
            .collect()
    }

    fn add(&mut self, members: &[u64]) {
        for n in members {
            self.change(MemberChange::Add {
                id: id(*n),
                context: vec![1],
            });
        }
    }

    fn change(&mut self, change: MemberChange) {
        let id = ProposalId(0);
        self.input(1, Input::ChangeMembers { id, change });
        self.run(30);
    }

    fn heal(&mut self) {
        self.cut.clear();
        self.run(150);
    }

    fn run(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.now += Duration::from_millis(100);
            let now = self.now;
            for n in 1..=self.members.len() as u64 {
                self.member(n).handle_timeout(now);
                while let Some(output) = self.member(n).poll_output() {
                    self.handle_output(n, output);
                }
            }
        }
    }

    fn handle_output(&mut self, n: u64, output: Output) {
        match output {
            Output::Transmit(transmit) => {
                let to = transmit.to.get();
                if self.cut.contains(&n) == self.cut.contains(&to) {
                    self.input(to, Input::Message(transmit.message));
                }
            }
            Output::Action(Action::Persist(persist)) => {
                let id = persist.id;
                self.members[n as usize - 1].1.save(&[persist]).unwrap();
                self.input(n, Input::Persisted { id });
            }
            Output::Action(Action::TakeSnapshot { index }) => {
                let data = Bytes::new();
                self.input(n, Input::SnapshotTaken { index, data });
            }
            Output::Action(_) | Output::Event(_) => {}
        }
    }

    fn input(&mut self, n: u64, input: Input) {
        let now = self.now;
        let _ = self.member(n).handle_input(now, input);
    }
}

fn start(now: Instant, state: PersistentState) -> (Consensus, MemoryLog) {
    let id = state.hard_state.member;
    let log = MemoryLog::from(state.clone());
    let member = Consensus::new(Config::new(id), state, now, id.get()).unwrap();
    (member, log)
}
