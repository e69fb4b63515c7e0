//! The tokio driver with real disks and in real time.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use overlay_raft::tokio::{FatalError, Raft, Start, StartError, start, start_with_store};
use overlay_raft::{
    ApplyError, Config, LogStore, MemberId, MemoryLog, Persist, PersistentState, ProposeError,
    RedbLog, RestoreError, Role, SoleMember, StateMachine, StoreError,
};
use test_harness::scaled;

#[test]
#[tokio::main(flavor = "current_thread")]
async fn the_first_member_leads_and_commits_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(1);
    config.election_ticks = TICKS_PER_HOUR;
    let (raft, _outgoing) = start(config, dir.path(), bootstrap(), Journal::default()).unwrap();
    wait_until(|| raft.status().borrow().role == Role::Leader).await;
    let applied = in_time(raft.propose(b"a".to_vec())).await.unwrap();
    assert_eq!(applied.reply, b"1:a");
    let status = raft.status().borrow().clone();
    assert_eq!(status.applied, applied.index);
    assert_eq!(status.members, BTreeMap::from([(id(1), b"one".to_vec())]));
    assert_eq!(raft.read_barrier().await.unwrap(), applied.index);
    raft.shutdown().await;
    assert_eq!(
        raft.propose(b"b".to_vec()).await,
        Err(ProposeError::Stopped)
    );
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn each_of_many_concurrent_proposals_gets_its_own_reply() {
    let dir = tempfile::tempdir().unwrap();
    let (raft, _outgoing) = start(config(1), dir.path(), bootstrap(), Journal::default()).unwrap();
    let mut tasks = Vec::new();
    for n in 0..500u32 {
        let raft = raft.clone();
        tasks.push(tokio::spawn(async move {
            (n, raft.propose(n.to_string().into_bytes()).await.unwrap())
        }));
    }
    for task in tasks {
        let (n, applied) = task.await.unwrap();
        assert!(applied.reply.ends_with(format!(":{n}").as_bytes()));
    }
    assert_eq!(raft.with(|journal| journal.lines.len()), 500);
    let too_large = raft.propose(vec![0; 4 << 20]).await;
    assert!(matches!(too_large, Err(ProposeError::TooLarge { .. })));
}

/// The driver handles 1,024 requests at a time.
#[test]
#[tokio::main(flavor = "current_thread")]
async fn no_request_is_lost_between_two_batches() {
    let store = MemoryLog::default();
    let (raft, _outgoing) =
        start_with_store(config(1), store, bootstrap(), Journal::default()).unwrap();

    // The runtime has one thread, so all messages are queued before the driver runs.
    for _ in 0..3000 {
        raft.receive("junk".into());
    }
    raft.propose(b"a".to_vec()).await.unwrap();

    assert_eq!(raft.stats().malformed, 3000);
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn an_invalid_configuration_leaves_the_store_empty() {
    let dir = tempfile::tempdir().unwrap();
    let mut invalid = config(1);
    invalid.context = Some(vec![0; overlay_raft::MAX_CONTEXT_LEN + 1]);
    assert!(start(invalid, dir.path(), bootstrap(), Journal::default()).is_err());

    let (raft, _outgoing) = start(config(1), dir.path(), bootstrap(), Journal::default()).unwrap();
    raft.shutdown().await;
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_restarted_single_member_has_its_state_and_leads_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(1);
    config.snapshot_every = 7;
    config.keep_entries = 2;
    let (raft, _outgoing) =
        start(config.clone(), dir.path(), bootstrap(), Journal::default()).unwrap();
    for n in 0..20 {
        raft.propose(vec![b'a' + n]).await.unwrap();
    }
    wait_until(|| raft.stats().snapshots_taken > 0).await;
    assert_eq!(
        raft.stats().snapshots_taken,
        1,
        "the later commands are not four times as long as the snapshot"
    );
    raft.shutdown().await;
    let second_bootstrap = start(config.clone(), dir.path(), bootstrap(), Journal::default());
    assert!(matches!(second_bootstrap, Err(StartError::NotEmpty)));
    drop(second_bootstrap);
    config.election_ticks = TICKS_PER_HOUR;
    let (raft, _outgoing) = start(config, dir.path(), Start::Resume, Journal::default()).unwrap();
    let applied = in_time(raft.propose(b"z".to_vec())).await.unwrap();
    assert_eq!(applied.reply, b"21:z");
    raft.shutdown().await;
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn two_of_three_members_continue_without_their_leader() {
    let cluster = Cluster::new(3).await;
    for n in 0..10 {
        cluster.member(1).propose(vec![b'a' + n]).await.unwrap();
    }
    cluster.kill(1);
    let leader = cluster.leader_of(&[2, 3]).await;
    let reply = cluster
        .member(leader)
        .propose(b"after".to_vec())
        .await
        .unwrap()
        .reply;
    assert_eq!(reply, b"11:after");
    let follower = if leader == 2 { 3 } else { 2 };
    let index = cluster.member(follower).read_barrier().await.unwrap();
    cluster.member(follower).wait_applied(index).await.unwrap();
    assert_eq!(
        cluster.member(follower).with(|journal| journal.lines.len()),
        11
    );
    assert!(cluster.member(leader).status().borrow().reachable[&id(follower)]);
    let result = cluster
        .member(follower)
        .propose_as_leader(b"no".to_vec())
        .await;
    assert_eq!(
        result,
        Err(ProposeError::NotLeader {
            leader: Some(id(leader))
        })
    );
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_new_member_starts_with_a_snapshot() {
    let cluster = Cluster::with_election_ticks(1, TICKS_PER_HOUR).await;
    for n in 0..60u8 {
        cluster
            .member(1)
            .propose(vec![b'0' + n % 10])
            .await
            .unwrap();
    }
    wait_until(|| cluster.member(1).stats().snapshots_taken > 0).await;
    let index = in_time(cluster.add(2)).await;
    in_time(cluster.member(2).wait_applied(index))
        .await
        .unwrap();
    assert!(cluster.member(2).stats().snapshots_restored > 0);
    assert_eq!(
        cluster.member(2).with(|journal| journal.lines.clone()),
        cluster.member(1).with(|journal| journal.lines.clone())
    );
    assert_eq!(cluster.member(2).with(|journal| journal.members.len()), 2);
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_removed_member_stops_and_cannot_be_added_again() {
    let cluster = Cluster::new(3).await;
    cluster.member(1).remove_member(id(3)).await.unwrap();
    assert_eq!(cluster.member(1).status().borrow().members.len(), 2);
    cluster
        .member(3)
        .status()
        .wait_for(|status| status.role == Role::Removed)
        .await
        .unwrap();
    let result = cluster.member(1).add_member(id(3), vec![]).await;
    assert_eq!(result, Err(ProposeError::MemberRemoved { id: id(3) }));
    cluster.kill(2);
    // One of two members is not a majority.
    wait_until(|| cluster.member(1).status().borrow().role != Role::Leader).await;
    let result = cluster.member(1).propose_as_leader(b"x".to_vec()).await;
    assert!(matches!(result, Err(ProposeError::NotLeader { .. })));
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn one_of_three_members_continues_alone_and_the_others_keep_their_state() {
    let cluster = Cluster::new(3).await;
    cluster.member(1).propose(b"a".to_vec()).await.unwrap();
    let index = cluster.member(3).read_barrier().await.unwrap();
    cluster.member(3).wait_applied(index).await.unwrap();
    for n in [1, 2, 3] {
        cluster.member(n).shutdown().await;
        cluster.kill(n);
    }
    let sole_member = SoleMember {
        id: id(3),
        context: b"three".to_vec(),
        command: "alone".into(),
    };
    let mut log = RedbLog::open(&cluster.dir.path().join("3")).unwrap();
    sole_member
        .rewrite_log(&mut log, Journal::default())
        .unwrap();
    drop(log);
    cluster.start(3, Start::Resume);
    assert_eq!(
        cluster
            .member(3)
            .propose(b"b".to_vec())
            .await
            .unwrap()
            .reply,
        b"3:b"
    );
    assert_eq!(
        cluster.member(3).with(|journal| journal.lines.clone()),
        ["a", "alone", "b"]
    );
    assert_eq!(
        cluster.member(3).status().borrow().members,
        BTreeMap::from([(id(3), b"three".to_vec())])
    );
    for n in [1, 2] {
        cluster.start(n, Start::Resume);
    }
    let applied = cluster.member(1).propose(b"majority".to_vec()).await;
    assert_eq!(applied.unwrap().reply, b"2:majority");
    let cluster_of = |n| cluster.member(n).status().borrow().cluster;
    assert_ne!(cluster_of(1), cluster_of(3));

    cluster.add_through(3, 4).await;
    assert_eq!(
        cluster
            .member(3)
            .propose(b"c".to_vec())
            .await
            .unwrap()
            .reply,
        b"4:c"
    );
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_member_continues_when_the_disk_has_space_again() {
    let is_full = Arc::new(AtomicBool::new(false));
    let store = LimitedLog {
        log: MemoryLog::default(),
        is_full: Arc::clone(&is_full),
    };
    let bootstrap = Start::Bootstrap {
        context: Vec::new(),
    };
    let (raft, _outgoing) =
        start_with_store(Config::new(id(1)), store, bootstrap, Journal::default()).unwrap();
    raft.propose(b"a".to_vec()).await.unwrap();
    is_full.store(true, Ordering::Relaxed);
    let waiting = tokio::spawn({
        let raft = raft.clone();
        async move { raft.propose(b"b".to_vec()).await }
    });
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(!waiting.is_finished());
    is_full.store(false, Ordering::Relaxed);
    waiting.await.unwrap().unwrap();
    is_full.store(true, Ordering::Relaxed);
    let _ = tokio::time::timeout(Duration::from_millis(100), raft.propose(b"c".to_vec())).await;
    raft.shutdown().await; // also with a full disk
}

/// A log on a disk that can be full.
struct LimitedLog {
    log: MemoryLog,
    is_full: Arc<AtomicBool>,
}

impl LogStore for LimitedLog {
    fn load(&mut self) -> Result<Option<PersistentState>, StoreError> {
        self.log.load()
    }

    fn save(&mut self, batch: &[Persist]) -> Result<(), StoreError> {
        if self.is_full.load(Ordering::Relaxed) {
            Err(StoreError::Full)
        } else {
            self.log.save(batch)
        }
    }
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_leadership_transfer_needs_no_election_timeout() {
    let cluster = Cluster::with_election_ticks(3, TICKS_PER_HOUR).await;
    in_time(cluster.member(1).transfer_leadership(id(2)))
        .await
        .unwrap();
    cluster
        .member(2)
        .status()
        .wait_for(|status| status.role == Role::Leader)
        .await
        .unwrap();
    cluster.member(2).propose(b"x".to_vec()).await.unwrap();
    cluster.member(2).remove_member(id(1)).await.unwrap();
    cluster.member(2).propose(b"y".to_vec()).await.unwrap();
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_member_does_not_resume_without_its_log() {
    let dir = tempfile::tempdir().unwrap();
    let resumed = start(config(1), dir.path(), Start::Resume, Journal::default());
    assert!(matches!(resumed, Err(StartError::LogLost)));
    drop(resumed);
    // A new member can resume before it has received anything.
    let (raft, _outgoing) = start(config(1), dir.path(), Start::Join, Journal::default()).unwrap();
    raft.shutdown().await;
    let (raft, _outgoing) =
        start(config(1), dir.path(), Start::Resume, Journal::default()).unwrap();
    assert_eq!(raft.status().borrow().role, Role::Learner);
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_member_that_joins_again_under_its_old_id_stops() {
    let cluster = Cluster::new(3).await;
    cluster.member(3).shutdown().await;
    cluster.kill(3);
    std::fs::remove_dir_all(cluster.dir.path().join("3")).unwrap();
    cluster.start(3, Start::Join);
    let stopped = cluster.member(3);
    wait_until(|| stopped.fatal_error().is_some()).await;
    assert!(matches!(stopped.fatal_error(), Some(FatalError::LogLost)));
    cluster.member(1).propose(b"x".to_vec()).await.unwrap();
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_member_stops_at_a_command_that_it_cannot_apply() {
    let dir = tempfile::tempdir().unwrap();
    let (raft, _outgoing) = start(config(1), dir.path(), bootstrap(), Journal::default()).unwrap();
    raft.propose(b"known".to_vec()).await.unwrap();
    assert!(raft.propose(b"unknown".to_vec()).await.is_err());
    let error = raft.fatal_error().unwrap();
    assert!(
        matches!(error, FatalError::Apply(_)) && error.to_string().ends_with("no such command"),
        "{error}"
    );
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn random_bytes_are_counted_and_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let (raft, _outgoing) = start(config(1), dir.path(), bootstrap(), Journal::default()).unwrap();
    let mut random = 1u64;
    for len in 0..500usize {
        let mut bytes = vec![0; len];
        for byte in &mut bytes {
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            *byte = (random >> 56) as u8;
        }
        raft.receive(bytes.into());
    }
    raft.propose(b"a".to_vec()).await.unwrap();
    assert_eq!(raft.stats().malformed, 500);
}

/// Stores all commands. The reply is the number of the command and the command.
#[derive(Default)]
struct Journal {
    lines: Vec<String>,
    members: BTreeMap<MemberId, Vec<u8>>,
}

impl StateMachine for Journal {
    fn apply(&mut self, index: u64, command: &[u8]) -> Result<Vec<u8>, ApplyError> {
        if command == b"unknown" {
            return Err(ApplyError::new(index, "no such command"));
        }
        self.lines
            .push(String::from_utf8_lossy(command).into_owned());
        Ok(format!("{}:{}", self.lines.len(), String::from_utf8_lossy(command)).into_bytes())
    }

    fn snapshot(&self) -> Vec<u8> {
        self.lines.join("\n").into_bytes()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        let text = std::str::from_utf8(snapshot).map_err(|_| RestoreError::new("not text"))?;
        self.lines = text.lines().map(str::to_owned).collect();
        Ok(())
    }

    fn members_changed(&mut self, _index: u64, members: &BTreeMap<MemberId, Vec<u8>>) {
        self.members = members.clone();
    }
}

/// Members in one process. A killed member neither sends nor receives.
struct Cluster {
    dir: tempfile::TempDir,
    election_ticks: u32,
    members: Arc<Mutex<BTreeMap<u64, Raft<Journal>>>>,
}

impl Cluster {
    async fn new(size: u64) -> Self {
        Self::with_election_ticks(size, ELECTION_TICKS).await
    }

    /// Returns when each member knows that all are voters.
    async fn with_election_ticks(size: u64, election_ticks: u32) -> Self {
        let cluster = Self {
            dir: tempfile::tempdir().unwrap(),
            election_ticks,
            members: Arc::default(),
        };
        cluster.start(1, bootstrap());
        cluster
            .member(1)
            .status()
            .wait_for(|status| status.role == Role::Leader)
            .await
            .unwrap();
        for n in 2..=size {
            cluster.add(n).await;
        }
        for n in 1..=size {
            let status = cluster.member(n).status();
            wait_until(|| status.borrow().voters.len() as u64 == size).await;
        }
        cluster
    }

    fn start(&self, n: u64, how: Start) {
        let mut config = config(n);
        config.election_ticks = self.election_ticks;
        config.snapshot_every = 20;
        config.keep_entries = 3;
        let dir = self.dir.path().join(n.to_string());
        let (raft, mut outgoing) = start(config, &dir, how, Journal::default()).unwrap();
        self.members.lock().unwrap().insert(n, raft);
        let members = Arc::clone(&self.members);
        tokio::spawn(async move {
            while let Some(outgoing) = outgoing.recv().await {
                let members = members.lock().unwrap();
                if !members.contains_key(&n) {
                    return;
                }
                if let Some(receiver) = members.get(&outgoing.to.get()) {
                    receiver.receive(outgoing.message);
                }
            }
        });
    }

    /// Adds a new member. Returns the log index of the change.
    async fn add(&self, n: u64) -> u64 {
        self.add_through(1, n).await
    }

    async fn add_through(&self, leader: u64, n: u64) -> u64 {
        self.start(n, Start::Join);
        let index = self
            .member(leader)
            .add_member(id(n), n.to_string().into_bytes())
            .await
            .unwrap();
        self.member(leader)
            .status()
            .wait_for(|status| status.voters.contains(&id(n)))
            .await
            .unwrap();
        index
    }

    fn kill(&self, n: u64) {
        self.members.lock().unwrap().remove(&n);
    }

    fn member(&self, n: u64) -> Raft<Journal> {
        self.members.lock().unwrap()[&n].clone()
    }

    async fn leader_of(&self, members: &[u64]) -> u64 {
        let mut leader = None;
        wait_until(|| {
            let leads = |n: &u64| self.member(*n).status().borrow().role == Role::Leader;
            leader = members.iter().copied().find(leads);
            leader.is_some()
        })
        .await;
        leader.unwrap()
    }
}

async fn wait_until(mut condition: impl FnMut() -> bool) {
    in_time(async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

/// Ends a test that hangs.
async fn in_time<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(scaled(TIMEOUT), future).await.unwrap()
}

/// Times are a quarter of the default, except for the election timeout.
fn config(n: u64) -> Config {
    let mut config = Config::new(id(n));
    config.tick = Duration::from_millis(25);
    config.election_ticks = ELECTION_TICKS;
    config
}

fn bootstrap() -> Start {
    Start::Bootstrap {
        context: b"one".to_vec(),
    }
}

fn id(n: u64) -> MemberId {
    MemberId::new(n).unwrap()
}

/// One second. Requests fail if a write takes ten times as long.
const ELECTION_TICKS: u32 = 40;
/// An election timeout for tests that must not depend on it.
const TICKS_PER_HOUR: u32 = 144_000;
const TIMEOUT: Duration = Duration::from_secs(20);
