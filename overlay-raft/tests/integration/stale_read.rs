//! Exact message orders in which an old response could confirm a new read.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use overlay_raft::{
    Action, Config, Consensus, Event, Input, LogStore, MemberChange, MemberId, MemoryLog, Output,
    PersistentState, ProposalId,
};

const LATE_READ: ProposalId = ProposalId(200);

#[test]
fn a_retried_request_confirms_no_stale_read() {
    let mut cluster = Cluster::new();
    let request = cluster.replace_leader_during_a_read();

    cluster.deliver(1, 0); // the first heartbeat response
    cluster.input(0, Input::Read { id: LATE_READ });
    let retry = cluster.links[1][0].pop_front().unwrap();
    cluster.input(0, Input::Message(retry.clone()));
    cluster.deliver(2, 0); // the second heartbeat response

    cluster.assert_late_read_waits_for_the_write();
    assert_eq!(retry[..2], request[..2], "the version and kind of message");
    assert_ne!(retry, request, "each attempt has its own token");
}

#[test]
fn a_duplicated_request_confirms_no_stale_read() {
    let mut cluster = Cluster::new();
    let request = cluster.replace_leader_during_a_read();

    cluster.deliver(1, 0);
    cluster.input(0, Input::Read { id: LATE_READ });
    cluster.input(0, Input::Message(request));
    cluster.deliver(2, 0);

    cluster.assert_late_read_waits_for_the_write();
}

#[test]
fn a_response_from_before_a_restart_confirms_no_read() {
    let mut cluster = Cluster::new();
    cluster.input(
        1,
        Input::Read {
            id: ProposalId(100),
        },
    );
    cluster.deliver(1, 0);
    cluster.deliver(0, 1);
    cluster.deliver(1, 0);
    let response = cluster.links[0][1].pop_back().unwrap();

    let config = Config::new(MemberId::new(2).unwrap());
    let state = cluster.disks[1].load().unwrap().unwrap();
    cluster.members[1] = Consensus::new(config, state, cluster.now, 99).unwrap();
    cluster.write(0, &[0, 1, 2]);

    cluster.input(1, Input::Read { id: LATE_READ });
    cluster.input(1, Input::Message(response));

    cluster.assert_late_read_waits_for_the_write();
}

#[test]
fn the_leader_returns_a_token_with_its_tag_or_rejects_it() {
    for (len, is_answered) in [(0, true), (24, true), (56, true), (57, false)] {
        let mut cluster = Cluster::new();
        cluster.input(
            1,
            Input::Read {
                id: ProposalId(100),
            },
        );
        let request = cluster.links[1][0].pop_back().unwrap();

        // A message ends with the token and its length, an empty snapshot, and two delays.
        let tail = [vec![0, 0, 0, len], vec![7; len.into()], vec![0; 8]].concat();
        let head = &request[..request.len() - (4 + 32 + 8)];
        cluster.input(0, Input::Message([head, &tail].concat().into()));
        assert_eq!(cluster.members[0].stats().rejected == 0, is_answered);
        cluster.deliver(0, 1);
        cluster.deliver(1, 0);

        let response = cluster.links[0][1].pop_back();
        let tag = 1_u64.to_be_bytes().to_vec();
        let tagged = [vec![0, 0, 0, len + 8], vec![7; len.into()], tag, vec![0; 8]].concat();
        assert_eq!(
            response.is_some_and(|response| response.ends_with(&tagged)),
            is_answered,
            "{len} bytes"
        );
    }
}

struct Cluster {
    now: Instant,
    members: Vec<Consensus>,
    disks: [MemoryLog; 3],
    /// Messages under way, by sender and receiver.
    links: [[VecDeque<Bytes>; 3]; 3],
    late_read_index: Option<u64>,
    write_index: u64,
}

impl Cluster {
    fn new() -> Self {
        let now = Instant::now();
        let id = |n| MemberId::new(n).unwrap();
        let member = |n, state| {
            // The orders of messages in these tests count on a heartbeat in each tick.
            let mut config = Config::new(id(n));
            config.heartbeat_ticks = 1;
            Consensus::new(config, state, now, n).unwrap()
        };
        let first = PersistentState::bootstrap(id(1), vec![1], Bytes::new(), 1);
        let mut cluster = Self {
            now,
            disks: [
                first.clone().into(),
                MemoryLog::default(),
                MemoryLog::default(),
            ],
            members: vec![
                member(1, first),
                member(2, PersistentState::empty(id(2))),
                member(3, PersistentState::empty(id(3))),
            ],
            links: Default::default(),
            late_read_index: None,
            write_index: 0,
        };
        cluster.run(2, &[0, 1, 2]);
        for n in [2, 3] {
            let change = MemberChange::Add {
                id: id(n),
                context: vec![n as u8],
            };
            cluster.input(
                0,
                Input::ChangeMembers {
                    id: ProposalId(n),
                    change,
                },
            );
            cluster.run(30, &[0, 1, 2]);
        }
        assert_eq!(cluster.members[2].status().voters.len(), 3);
        cluster
    }

    /// Pauses member 0 after it has sent the heartbeats for a read of member 1. The others elect a
    /// leader and commit a write. Returns the request for that read.
    fn replace_leader_during_a_read(&mut self) -> Bytes {
        self.input(
            1,
            Input::Read {
                id: ProposalId(100),
            },
        );
        let request = self.links[1][0][0].clone();
        self.deliver(1, 0);
        self.deliver(0, 1);
        self.deliver(0, 2);

        self.run(8, &[1, 2]);
        let leader = (1..3).find(|member| self.members[*member].is_leader());
        self.write(leader.unwrap(), &[1, 2]);
        request
    }

    fn write(&mut self, leader: usize, awake: &[usize]) {
        let command = Bytes::from_static(b"write");
        self.input(
            leader,
            Input::Proposal {
                id: ProposalId(150),
                command,
            },
        );
        self.run(1, awake);
        self.write_index = self.members[leader].status().commit;
    }

    #[track_caller]
    fn assert_late_read_waits_for_the_write(&mut self) {
        assert_eq!(
            self.late_read_index, None,
            "the write is at {}",
            self.write_index
        );
        self.run(10, &[0, 1, 2]);
        assert!(self.late_read_index >= Some(self.write_index));
    }

    fn input(&mut self, member: usize, input: Input) {
        let _ = self.members[member].handle_input(self.now, input);
        self.drain(member);
    }

    fn drain(&mut self, member: usize) {
        while let Some(output) = self.members[member].poll_output() {
            let input = match output {
                Output::Transmit(transmit) => {
                    self.links[member][transmit.to.get() as usize - 1].push_back(transmit.message);
                    continue;
                }
                Output::Event(Event::ReadConfirmed {
                    id: LATE_READ,
                    index,
                }) => {
                    self.late_read_index = Some(index);
                    continue;
                }
                Output::Action(Action::Persist(persist)) => {
                    let id = persist.id;
                    self.disks[member].save(&[persist]).unwrap();
                    Input::Persisted { id }
                }
                Output::Action(Action::TakeSnapshot { index }) => Input::SnapshotTaken {
                    index,
                    data: Bytes::new(),
                },
                Output::Event(_) | Output::Action(_) => continue,
            };
            let _ = self.members[member].handle_input(self.now, input);
        }
    }

    fn deliver(&mut self, from: usize, to: usize) {
        if let Some(message) = self.links[from][to].pop_front() {
            self.input(to, Input::Message(message));
        }
    }

    fn run(&mut self, ticks: u32, awake: &[usize]) {
        for _ in 0..ticks {
            self.now += Duration::from_millis(100);
            for &member in awake {
                self.members[member].handle_timeout(self.now);
                self.drain(member);
            }
            for _ in 0..50 {
                for &from in awake {
                    for &to in awake {
                        self.deliver(from, to);
                    }
                }
            }
        }
    }
}
