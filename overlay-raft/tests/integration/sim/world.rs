//! A cluster on a virtual clock, whose members have simulated disks and a simulated network.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use bytes::Bytes;
use overlay_raft::{
    Action, Config, Consensus, Event, Input, LogStore, MemberChange, MemberId, MemoryLog, Output,
    Persist, PersistentState, ProposalId, Role, Status,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use sim_network::{EventQueue, Link, Network};

/// The replicated state: all applied values, and a digest of them in their order.
#[derive(Clone, Default)]
pub struct Replica {
    index: u64,
    digest: u64,
    pub values: BTreeSet<u64>,
}

impl Replica {
    fn apply(&mut self, index: u64, value: u64) {
        assert!(
            index > self.index,
            "an entry is applied twice or in the wrong order"
        );
        let mut hasher = DefaultHasher::new();
        (self.digest, index, value).hash(&mut hasher);
        self.index = index;
        self.digest = hasher.finish();
        assert!(self.values.insert(value), "a command is applied twice");
    }

    fn snapshot(&self) -> Bytes {
        let mut out = [self.index.to_be_bytes(), self.digest.to_be_bytes()].concat();
        out.extend(self.values.iter().flat_map(|value| value.to_be_bytes()));
        out.into()
    }

    fn restore(data: &[u8]) -> Self {
        let mut words = data
            .chunks(8)
            .map(|word| u64::from_be_bytes(word.try_into().unwrap()));
        let (index, digest) = (words.next().unwrap_or(0), words.next().unwrap_or(0));
        Self {
            index,
            digest,
            values: words.collect(),
        }
    }
}

pub struct Node {
    /// `None` after a crash.
    pub consensus: Option<Consensus>,
    pub disk: MemoryLog,
    /// Writes with the time of their completion. A crash deletes them.
    writes: VecDeque<(u64, Persist)>,
    /// No write is completed.
    pub is_disk_blocked: bool,
    /// The time for each write of a slow disk. Requests that arrive meanwhile share the next one.
    pub slow_write_millis: Option<u64>,
    /// The state machine is reported as stuck.
    pub is_stuck: bool,
    /// While the process is paused, the messages that wait in its sockets.
    backlog: Option<Vec<Message>>,
    /// When the last message of that backlog is handled, by sender.
    backlog_ends: BTreeMap<usize, Instant>,
    pub replica: Replica,
}

/// A message on its way.
struct Message {
    from: usize,
    to: usize,
    bytes: Bytes,
}

pub struct World {
    seed: u64,
    rng: StdRng,
    origin: Instant,
    pub millis: u64,
    pub nodes: Vec<Node>,
    size: usize,
    pub network: Network<usize>,
    messages: EventQueue<Message>,
    /// The members that are cut off from all others.
    disconnected: BTreeSet<usize>,
    /// A member whose messages do not arrive before this time.
    delayed: Option<(usize, Instant)>,
    /// The network is lossy, and the disks are slow.
    has_faults: bool,
    /// Longer messages are lost.
    pub max_message_len: usize,
    tick: Duration,
    next_value: u64,
    proposals: BTreeMap<ProposalId, u64>,
    /// Values of confirmed proposals, with their log index.
    pub confirmed: BTreeMap<u64, u64>,
    /// The value at each log index, as the first member has applied it.
    applied: BTreeMap<u64, u64>,
    /// Unanswered reads, each with the lowest index at which it is linearizable.
    reads: BTreeMap<ProposalId, u64>,
    /// The highest index that any member has applied or read at.
    observed_index: u64,
    pub confirmed_reads: u64,
    /// The leader of each term.
    leaders: BTreeMap<u64, usize>,
    /// Members with their events, except changes of the leader and confirmed reads.
    pub events: Vec<(usize, Event)>,
    /// Milliseconds in which a majority was running and connected.
    millis_with_majority: u64,
    /// A digest of all outputs.
    pub trace: u64,
    pub output_count: u64,
}

impl World {
    pub fn new(seed: u64, size: usize) -> Self {
        Self::with_tick(seed, size, Duration::from_millis(20))
    }

    pub fn with_tick(seed: u64, size: usize, tick: Duration) -> Self {
        let mut world = Self {
            seed,
            rng: StdRng::seed_from_u64(seed),
            origin: Instant::now(),
            millis: 0,
            nodes: Vec::new(),
            size,
            network: Network::new(CALM_LINK, !seed),
            messages: EventQueue::default(),
            disconnected: BTreeSet::new(),
            delayed: None,
            has_faults: false,
            max_message_len: usize::MAX,
            tick,
            next_value: 1,
            proposals: BTreeMap::new(),
            confirmed: BTreeMap::new(),
            applied: BTreeMap::new(),
            reads: BTreeMap::new(),
            observed_index: 0,
            confirmed_reads: 0,
            leaders: BTreeMap::new(),
            events: Vec::new(),
            millis_with_majority: 0,
            trace: 0,
            output_count: 0,
        };
        for member in 0..size {
            let state = if member == 0 {
                PersistentState::bootstrap(
                    id(0),
                    b"first".to_vec(),
                    Replica::default().snapshot(),
                    1,
                )
            } else {
                PersistentState::empty(id(member))
            };
            world.nodes.push(Node {
                consensus: None,
                disk: MemoryLog::from(state),
                writes: VecDeque::new(),
                is_disk_blocked: false,
                slow_write_millis: None,
                is_stuck: false,
                backlog: None,
                backlog_ends: BTreeMap::new(),
                replica: Replica::default(),
            });
            world.start(member);
        }
        world
    }

    /// Adds all members, one after another, and waits until they have the log.
    pub fn add_all(&mut self) {
        for member in 1..self.size {
            self.change(
                0,
                MemberChange::Add {
                    id: id(member),
                    context: vec![member as u8],
                },
            );
            self.run(2_000);
        }
        for member in 0..self.size {
            let status = self.status(member);
            assert_eq!(
                status.voters.len(),
                self.size,
                "member {member}, seed {}",
                self.seed
            );
        }
    }

    /// Runs with faults for some time and then without, and checks all guarantees.
    pub fn run_with_faults(&mut self, millis: u64) {
        self.add_all();

        self.has_faults = true;
        self.network.link = LOSSY_LINK;
        let end = self.millis + millis;
        while self.millis < end {
            self.step();
            self.inject_fault();
        }

        self.has_faults = false;
        self.network.link = CALM_LINK;
        self.reconnect_all();
        for member in 0..self.size {
            self.nodes[member].slow_write_millis = None;
            self.start(member);
        }
        self.run(3_000);

        let leader = self
            .leader()
            .unwrap_or_else(|| panic!("no leader after the faults, seed {}", self.seed));
        self.propose(leader);
        self.run(1_000);

        self.check_final_state();
    }

    /// Called every millisecond; mostly it does nothing.
    fn inject_fault(&mut self) {
        let member = self.rng.random_range(0..self.size);
        let other = id(self.rng.random_range(0..self.size));
        let victim = match self.leader() {
            Some(leader) if self.rng.random() => leader,
            _ => member,
        };

        match self.rng.random_range(0..1_000) {
            0..=2 => self.crash(victim),
            3..=10 => self.start(member),
            11..=13 => self.disconnect(victim),
            14..=18 => self.reconnect_all(),
            19 => self.input(member, Input::TransferLeadership { to: other }),
            // These reports are usually wrong.
            20..=22 => self.input(member, Input::Ended { member: other }),
            23..=100 => self.propose(member),
            101..=150 => {
                self.forward(member);
            }
            151 => self.nodes[victim].slow_write_millis = Some(self.rng.random_range(50..500)),
            152..=157 => self.nodes[member].slow_write_millis = None,
            158 => self.network.cut_one_way(victim, member),
            159..=200 => {
                self.read(member);
            }
            _ => {}
        }
    }

    fn check_final_state(&self) {
        let first = &self.nodes[0].replica;
        for (member, node) in self.nodes.iter().enumerate() {
            assert_eq!(
                node.replica.digest, first.digest,
                "state of member {member}, seed {}",
                self.seed
            );
        }
        let expected = self.millis_with_majority / 500;
        let confirmed = self.confirmed.len() as u64;
        assert!(
            confirmed >= expected,
            "only {confirmed} of {expected} confirmed, seed {}",
            self.seed
        );
        for (value, index) in &self.confirmed {
            assert!(
                first.values.contains(value),
                "value {value} at {index} was lost, seed {}",
                self.seed
            );
        }
    }

    pub fn propose(&mut self, member: usize) {
        let value = self.next_value;
        self.next_value += 1;
        let proposal = ProposalId(value);
        self.proposals.insert(proposal, value);
        let command = Bytes::copy_from_slice(&value.to_be_bytes());
        self.input(
            member,
            Input::Proposal {
                id: proposal,
                command,
            },
        );
    }

    /// Proposes a new value through any member, and returns it.
    pub fn forward(&mut self, member: usize) -> u64 {
        let value = self.next_value;
        self.next_value += 1;

        let id = ProposalId(value);
        self.proposals.insert(id, value);
        let command = Bytes::copy_from_slice(&value.to_be_bytes());
        self.input(member, Input::Forward { id, command });
        value
    }

    /// Proposes a value through a member, which must confirm it in time.
    #[track_caller]
    pub fn write_within(&mut self, member: usize, millis: u64) {
        let value = self.forward(member);
        let is_confirmed = self.run_until(millis, |world| world.confirmed.contains_key(&value));
        assert!(is_confirmed, "no write at {member}, seed {}", self.seed);
    }

    /// Starts a read. If it is ever confirmed, it must include all that anybody has seen by now.
    pub fn read(&mut self, member: usize) -> ProposalId {
        let id = ProposalId(2_000_000 + self.next_value);
        self.next_value += 1;

        self.reads.insert(id, self.observed_index);
        self.input(member, Input::Read { id });
        id
    }

    fn check_read(&mut self, id: ProposalId, index: u64) {
        let lowest = self.reads.remove(&id).expect("a read is confirmed once");
        assert!(
            index >= lowest,
            "a stale read at {index} began after {lowest} was visible, seed {}",
            self.seed
        );

        self.observed_index = self.observed_index.max(index);
        self.confirmed_reads += 1;
    }

    /// Reads at a member, which must have all confirmed values in time.
    #[track_caller]
    pub fn read_within(&mut self, member: usize, millis: u64) {
        let newest = self.confirmed.values().copied().max().unwrap_or_default();
        let read = self.read(member);

        let is_answered = self.run_until(millis, |world| {
            !world.reads.contains_key(&read) && world.status(member).applied >= newest
        });
        assert!(is_answered, "no read at {member}, seed {}", self.seed);
    }

    /// Whether the condition was met in time.
    pub fn run_until(&mut self, millis: u64, is_met: impl Fn(&Self) -> bool) -> bool {
        let end = self.millis + millis;
        while self.millis < end && !is_met(self) {
            self.step();
        }
        is_met(self)
    }

    pub fn change(&mut self, member: usize, change: MemberChange) {
        let proposal = ProposalId(1_000_000 + self.next_value);
        self.next_value += 1;
        self.input(
            member,
            Input::ChangeMembers {
                id: proposal,
                change,
            },
        );
    }

    pub fn run(&mut self, millis: u64) {
        let end = self.millis + millis;
        while self.millis < end {
            self.step();
        }
    }

    pub fn step(&mut self) {
        self.millis += 1;
        let up = (0..self.size)
            .filter(|m| self.nodes[*m].consensus.is_some() && !self.disconnected.contains(m))
            .count();
        self.millis_with_majority += u64::from(up > self.size / 2 && self.has_faults);

        let now = self.now();
        while let Some(message) = self.messages.pop_due(now) {
            if let Some((member, until)) = self.delayed
                && message.from == member
                && now < until
            {
                self.messages.push(until, message);
            } else if let Some(backlog) = &mut self.nodes[message.to].backlog {
                backlog.push(message);
            } else if !self.network.is_cut(message.from, message.to) {
                self.input(message.to, Input::Message(message.bytes));
            }
        }

        for member in 0..self.size {
            if self.is_paused(member) {
                continue;
            }

            self.complete_writes(member);
            let is_stuck = self.nodes[member].is_stuck;
            if let Some(consensus) = &mut self.nodes[member].consensus
                && consensus.poll_timeout().is_some_and(|at| at <= now)
            {
                let _ = consensus.handle_input(now, Input::StateMachineChecked { is_stuck });
                consensus.handle_timeout(now);
            }
            self.handle_outputs(member);
        }
    }

    fn complete_writes(&mut self, member: usize) {
        let millis = self.millis;
        let node = &mut self.nodes[member];
        let mut batch = Vec::new();
        while !node.is_disk_blocked && node.writes.front().is_some_and(|(at, _)| *at <= millis) {
            batch.extend(node.writes.pop_front().map(|(_, persist)| persist));
        }
        let Some(last) = batch.last().map(|persist| persist.id) else {
            return;
        };
        node.disk.save(&batch).unwrap();
        self.input(member, Input::Persisted { id: last });
    }

    pub fn input(&mut self, member: usize, input: Input) {
        let now = self.now();
        if let Some(consensus) = &mut self.nodes[member].consensus {
            let _ = consensus.handle_input(now, input);
            self.handle_outputs(member);
        }
    }

    fn handle_outputs(&mut self, member: usize) {
        loop {
            let Some(consensus) = &mut self.nodes[member].consensus else {
                return;
            };
            let Some(output) = consensus.poll_output() else {
                break;
            };
            self.trace(&(member, format!("{output:?}")));
            match output {
                Output::Transmit(transmit) => {
                    self.send(member, transmit.to.get() as usize - 1, transmit.message)
                }
                Output::Event(Event::LeaderChanged { .. }) => {}
                Output::Event(Event::ReadConfirmed { id, index }) => self.check_read(id, index),
                Output::Event(event) => self.events.push((member, event)),
                Output::Action(action) => self.handle_action(member, action),
            }
        }
        let status = self.nodes[member].consensus.as_ref().map(Consensus::status);
        if let Some(status) = status.filter(|status| status.role == Role::Leader) {
            let known = *self.leaders.entry(status.term).or_insert(member);
            assert_eq!(
                known, member,
                "two leaders in term {}, seed {}",
                status.term, self.seed
            );
        }
    }

    fn handle_action(&mut self, member: usize, action: Action) {
        match action {
            Action::Persist(persist) => {
                let longest = if self.has_faults { 25 } else { 5 };
                let delay = self.rng.random_range(1..=longest);
                let node = &mut self.nodes[member];
                let first = node.writes.front().map(|(at, _)| *at);
                let last = node.writes.back().map_or(0, |(at, _)| *at);
                let at = match node.slow_write_millis {
                    Some(slow) => first.unwrap_or(self.millis) + slow,
                    None => self.millis + delay,
                };
                node.writes.push_back((at.max(last), persist));
            }
            Action::Apply {
                index,
                command,
                proposal,
            } => {
                let value = u64::from_be_bytes(command.as_ref().try_into().unwrap());
                let known = *self.applied.entry(index).or_insert(value);
                assert_eq!(
                    known, value,
                    "index {index} has two values, seed {}",
                    self.seed
                );
                self.nodes[member].replica.apply(index, value);
                self.observed_index = self.observed_index.max(index);
                if let Some(proposal) = proposal {
                    assert_eq!(
                        self.proposals[&proposal], value,
                        "the result is for another proposal"
                    );
                    self.confirmed.insert(value, index);
                }
            }
            Action::UpdateMembers { .. } => {}
            Action::Restore(snapshot) => {
                self.nodes[member].replica = Replica::restore(&snapshot.data)
            }
            Action::TakeSnapshot { index } => {
                let data = self.nodes[member].replica.snapshot();
                self.input(member, Input::SnapshotTaken { index, data });
            }
        }
    }

    fn send(&mut self, from: usize, to: usize, bytes: Bytes) {
        if to >= self.size || bytes.len() > self.max_message_len {
            return;
        }

        for delay in self.network.datagram_delays(from, to) {
            let bytes = bytes.clone();
            let arrival = self.now() + delay;
            let arrival = self.nodes[to]
                .backlog_ends
                .get(&from)
                .map_or(arrival, |end| arrival.max(*end));
            self.messages.push(arrival, Message { from, to, bytes });
        }
    }

    pub fn crash(&mut self, member: usize) {
        let node = &mut self.nodes[member];
        node.consensus = None;
        node.writes.clear();
    }

    /// Stops a member's process, as SIGSTOP or the migration of a virtual machine does.
    pub fn pause(&mut self, member: usize) {
        self.nodes[member].backlog.get_or_insert_default();
    }

    /// The member works off its backlog: each connection in order, but at a pace of its own.
    pub fn resume(&mut self, member: usize) {
        let mut arrivals = vec![self.now(); self.size];
        for message in self.nodes[member].backlog.take().unwrap() {
            let longest_gap = if self.rng.random_ratio(1, 4) { 20 } else { 2 };
            let arrival = &mut arrivals[message.from];
            *arrival += Duration::from_millis(self.rng.random_range(0..=longest_gap));
            self.messages.push(*arrival, message);
        }

        // New messages queue behind the backlog.
        self.nodes[member].backlog_ends = arrivals.into_iter().enumerate().collect();
    }

    fn is_paused(&self, member: usize) -> bool {
        self.nodes[member].backlog.is_some()
    }

    /// The member loses its disk.
    pub fn delete_log(&mut self, member: usize) {
        self.crash(member);
        self.nodes[member].disk = MemoryLog::default();
    }

    pub fn start(&mut self, member: usize) {
        let now = self.now();
        let seed = self.rng.random();
        let node = &mut self.nodes[member];
        if node.consensus.is_some() {
            return;
        }
        node.replica = Replica::default();
        let state = node
            .disk
            .load()
            .unwrap()
            .unwrap_or(PersistentState::empty(id(member)));
        let mut config = Config::new(id(member));
        config.snapshot_every = 25;
        config.keep_entries = 5;
        config.tick = self.tick;
        node.consensus = Some(Consensus::new(config, state, now, seed).unwrap());
        self.handle_outputs(member);
    }

    pub fn disconnect(&mut self, member: usize) {
        self.disconnected.insert(member);
        self.network.partition(&[member], 0..self.size);
    }

    /// The messages that a member sends in this time arrive at its end.
    pub fn delay_messages(&mut self, member: usize, millis: u64) {
        self.delayed = Some((member, self.now() + Duration::from_millis(millis)));
        self.run(millis);
    }

    pub fn reconnect_all(&mut self) {
        self.disconnected.clear();
        self.network.heal();
    }

    pub fn status(&self, member: usize) -> Status {
        self.nodes[member].consensus.as_ref().unwrap().status()
    }

    pub fn role(&self, member: usize) -> Role {
        self.status(member).role
    }

    /// The leader, unless it is disconnected.
    pub fn leader(&self) -> Option<usize> {
        (0..self.size)
            .filter(|member| !self.disconnected.contains(member))
            .find(|member| {
                self.nodes[*member]
                    .consensus
                    .as_ref()
                    .is_some_and(Consensus::is_leader)
            })
    }

    fn now(&self) -> Instant {
        self.origin + Duration::from_millis(self.millis)
    }

    fn trace(&mut self, output: &impl Hash) {
        let mut hasher = DefaultHasher::new();
        (self.trace, self.millis, output).hash(&mut hasher);
        self.trace = hasher.finish();
        self.output_count += 1;
    }
}

pub fn id(member: usize) -> MemberId {
    MemberId::new(member as u64 + 1).unwrap()
}

const CALM_LINK: Link = Link {
    latency: Duration::from_millis(1),
    jitter: Duration::from_millis(4),
    ..Link::calm()
};

const LOSSY_LINK: Link = Link {
    jitter: Duration::from_millis(40),
    loss: 0.05,
    duplication: 0.02,
    ..CALM_LINK
};
