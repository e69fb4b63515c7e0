//! The configuration of a simulation.

use std::time::Duration;

use sim_network::Link;

/// The configuration of a simulation. Start from [`Config::new`] and change fields.
///
/// ```
/// use swarm_sim::{Config, World};
///
/// let config = Config { managers: 3, ..Config::new(7, 5) }; // seed, nodes
/// assert_eq!(World::new(config).seed(), 7);
/// ```
#[derive(Clone, Debug)]
pub struct Config {
    /// Determines all random choices.
    pub seed: u64,
    /// The number of nodes, 1 to 100.
    pub nodes: u8,
    /// The number of managers, at least 1. They are the first nodes.
    pub managers: u8,
    /// The number of nodes that do not join at the start, but with
    /// [`World::join`](crate::World::join). They are the last nodes.
    pub late_nodes: u8,
    /// Delays and losses of the network.
    pub link: Link,
    /// The behaviour of tasks.
    pub processes: Processes,
    /// Entries between two snapshots of the log. 60, so that longer runs transfer snapshots.
    pub snapshot_every: u64,
    /// A deliberate bug, to test the checks.
    pub mutation: Option<Mutation>,
    /// Whether the trace has a line for each delivery. The digest contains all deliveries in any
    /// case.
    pub trace_deliveries: bool,
}

/// The behaviour of tasks.
#[derive(Clone, Copy, Debug)]
pub struct Processes {
    /// The longest preparation of a task. 100 ms.
    pub prepare: Duration,
    /// The longest start of a process. 150 ms.
    pub start: Duration,
    /// The longest time from the start of a process until it listens. 150 ms.
    pub listen: Duration,
    /// The longest stop of a process. 100 ms.
    pub stop: Duration,
    /// The ratio of tasks whose preparation fails. 0.
    pub rejects: f64,
    /// The ratio of processes that fail within ten seconds. 0.
    pub fails: f64,
}

/// A deliberate bug.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Mutation {
    /// Disks lose confirmed writes in a power failure.
    DiskLosesWrites,
    /// A manager confirms entries before they are on its disk.
    ConfirmsBeforeWriting,
    /// A manager confirms entries that its full disk has not stored.
    FullDiskIgnored,
    /// A leader that cannot write finds no successor.
    NoHandover,
    /// A follower answers no heartbeats while it writes.
    HeartbeatsWaitForDisk,
    /// Votes that have taken a slow write do not count.
    LateVotesIgnored,
    /// Managers do not relay Raft messages for each other.
    RaftNotRelayed,
    /// The leader confirms writes of clients before they are committed.
    ConfirmsBeforeCommit,
    /// Managers answer reads without asking the leader.
    StaleReads,
    /// Managers check the conditions of a write to the store when they propose it, not when they apply it.
    ConditionsCheckedEarly,
    /// Snapshots of the state lack the last config.
    SnapshotsIncomplete,
    /// Managers apply commands at the time of their own clocks.
    LocalClockInApply,
    /// A demoted manager stays in the Raft group.
    DemotionsIgnored,
    /// A manager deletes its log when any assignment calls it a worker, also an old one.
    DemotionNotConfirmed,
    /// Nodes register with their first address after a change.
    OldAddressReported,
    /// Nodes that were removed from the swarm are not informed.
    RemovalsNotReported,
    /// A task gets the addresses of another one.
    DuplicateAddress,
    /// A running task returns to the state `accepted`.
    TaskStateDecreases,
    /// Workers publish the endpoints of ended tasks again.
    EndpointsReappear,
    /// Workers do not withdraw the endpoints of ended tasks.
    EndpointsNotWithdrawn,
    /// A task counts as running before its program listens.
    RunningTakenForReady,
    /// A task on a drained node stops before its successor runs, also with `start-first`.
    DrainStopsFirst,
    /// An update with `start-first` stops the old task although the new specification is not
    /// proven.
    MonitorTimeIgnored,
    /// The leader does not detect failed nodes.
    FailuresIgnored,
    /// The leader replaces the tasks of a node whose daemon is dead, although its host answers.
    DeadDaemonLosesTasks,
    /// Nodes send no connections to a node whose daemon is dead, although its host answers.
    DeadDaemonLosesTraffic,
    /// An echo that returns after its check has failed proves nothing.
    LateEchoesIgnored,
    /// Followers do not relay the sessions of nodes that do not reach the leader.
    SessionsNotRelayed,
    /// The leader ignores that a daemon has announced its restart.
    RestartsIgnored,
    /// The leader ignores acknowledgements of released addresses.
    AcksIgnored,
    /// The leader sends only the first assignment of each session.
    AssignmentsNotUpdated,
    /// Workers report only new task states to a new leader.
    StatesNotRepeated,
    /// A daemon that starts does not know the tasks that have continued without it.
    TasksNotAdopted,
    /// Managers send to the addresses in the Raft log, whoever has them now.
    PeersFoundByAddress,
    /// Nodes obey the managers of any epoch.
    FormerManagersObeyed,
    /// Nodes follow every recovery that they hear of.
    RecoveriesObeyed,
    /// The leader gives the session of a node to the host that has asked last.
    ClonesAdmitted,
    /// Calls for attachments get no answer while the data plane is paused.
    PausedCallsHang,
    /// A node that restarts has forgotten which grants it has released.
    VoidGrantsNotSaved,
    /// The record of an attachment is erased when that of its replacement is written.
    PredecessorErasedEarly,
    /// `detach` succeeds although the record cannot be erased.
    FailedErasureIgnored,
}

impl Config {
    /// One manager, a reliable network and tasks that do not fail.
    pub const fn new(seed: u64, nodes: u8) -> Self {
        Self {
            seed,
            nodes,
            managers: 1,
            late_nodes: 0,
            link: Link::calm(),
            processes: Processes::calm(),
            snapshot_every: 60,
            mutation: None,
            trace_deliveries: false,
        }
    }
}

impl Processes {
    /// Tasks that do not fail.
    pub const fn calm() -> Self {
        Self {
            prepare: Duration::from_millis(100),
            start: Duration::from_millis(150),
            listen: Duration::from_millis(150),
            stop: Duration::from_millis(100),
            rejects: 0.0,
            fails: 0.0,
        }
    }
}
