//! The driver over TCP, with members whose disk or state machine fails while they run.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use overlay_raft::tokio::{FatalError, Raft, Start, TcpTransport, start_with_store};
use overlay_raft::{
    ApplyError, Config, LogStore, MemberId, MemoryLog, Persist, PersistentState, ProposeError,
    RestoreError, Role, StateMachine, StoreError,
};
use test_harness::scaled;
use tokio::net::TcpListener;
use tokio::time::timeout;

#[test]
#[tokio::main(flavor = "current_thread")]
async fn members_join_through_any_member_and_propose_there() {
    let members = cluster().await;

    for (member, count) in members.iter().zip(1..) {
        let applied = member.raft.propose(vec![]).await.unwrap();
        assert_eq!(applied.reply, [count]);
        assert_eq!(member.raft.with(|counter| counter.count), count);
    }
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn the_admission_hook_sees_a_command_whoever_proposes_it() {
    let members = cluster().await;
    for member in &members {
        let refused = member.raft.propose(REFUSED.to_vec()).await;
        assert_eq!(refused, Err(ProposeError::Refused));
    }

    let sole = sole_member().await;
    let refused = sole.propose_as_leader(REFUSED.to_vec()).await;
    assert_eq!(refused, Err(ProposeError::Refused));
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_command_that_makes_the_admission_hook_panic_is_refused() {
    let raft = sole_member().await;
    assert_eq!(
        raft.propose(UNPARSABLE.to_vec()).await,
        Err(ProposeError::Refused)
    );
    raft.propose(vec![]).await.unwrap();
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_founder_with_two_different_contexts_does_not_start() {
    let mut config = config(1);
    config.context = Some("a:7000".into());
    let how = Start::Bootstrap {
        context: "b:7000".into(),
    };
    let error =
        start_with_store(config, MemoryLog::default(), how, Counter::default()).unwrap_err();
    assert!(error.to_string().contains("Config::context"), "{error}");
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn calls_that_wait_report_when_they_give_up() {
    let members = cluster().await;
    members[2].raft.shutdown().await;
    members[0].raft.propose(vec![]).await.unwrap();
    members[0]
        .raft
        .transfer_leadership(id(3))
        .await
        .unwrap_err();

    let raft = sole_member().await;
    let not_found = ProposeError::MemberNotFound { id: id(2) };
    assert_eq!(raft.transfer_leadership(id(2)).await, Err(not_found));

    raft.shutdown().await;
    assert_eq!(
        raft.transfer_leadership(id(2)).await,
        Err(ProposeError::Stopped)
    );
    assert_eq!(raft.wait_applied(1000).await, Err(ProposeError::Stopped));
}

/// hashicorp/raft#503, consul#22064.
#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_leader_whose_disk_hangs_or_is_full_hands_over_and_keeps_answering() {
    for fault in [Fault::DiskHangs, Fault::DiskIsFull] {
        let members = cluster().await;
        fail_leader(&members, fault).await;

        let first = &members[0].raft;
        first.propose(vec![]).await.unwrap();
        first.read_barrier().await.unwrap();
        assert_eq!(first.with(|counter| counter.count), 2);
        assert!(!first.health().disk_wait.is_zero());
        assert_eq!(first.health().is_disk_full, fault == Fault::DiskIsFull);

        // The majority needs the disk that has come back.
        members[0].fault.set(None);
        members[2].raft.shutdown().await;
        first.propose(vec![]).await.unwrap();
    }
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_leader_whose_state_machine_hangs_hands_over_and_says_so() {
    let members = cluster().await;
    fail_leader(&members, Fault::ApplyHangs).await;

    let first = &members[0].raft;
    assert_eq!(first.read_barrier().await, Err(ProposeError::Hanging));
    assert_ne!(first.status().borrow().role, Role::Leader);

    members[0].fault.set(None);
    first.read_barrier().await.unwrap();
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_follower_whose_state_machine_hangs_takes_no_more_entries_and_catches_up_later() {
    let members = cluster().await;
    let (leader, follower) = (&members[0].raft, &members[2].raft);

    // This is twice the limit of the backlog.
    members[2].fault.set(Some(Fault::ApplyHangs));
    for _ in 0..64 {
        leader.propose(vec![0; 512 << 10]).await.unwrap();
    }

    let mut status = leader.status();
    let stalled = status.wait_for(|status| status.stalled.contains(&id(3)));
    let is_stalled = timeout(scaled(TIMEOUT), stalled).await.is_ok();
    members[2].fault.set(None);
    assert!(is_stalled);

    follower.read_barrier().await.unwrap();
    assert_eq!(follower.with(|counter| counter.count), 64);
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_panic_or_a_write_error_stops_only_its_member() {
    for fault in [Fault::ApplyPanics, Fault::DiskPanics, Fault::DiskFails] {
        let members = cluster().await;
        fail_leader(&members, fault).await;

        let first = &members[0].raft;
        assert_eq!(first.propose(vec![]).await, Err(ProposeError::Stopped));
        assert_ne!(first.status().borrow().role, Role::Leader);

        let error = first.fatal_error().unwrap();
        let is_panic = matches!(error, FatalError::Panic(_));
        assert_eq!(is_panic, fault != Fault::DiskFails);
        let source = std::error::Error::source(&error).map(ToString::to_string);
        let text = format!("{error}: {source:?}");
        assert_eq!(text.matches("on purpose").count(), 1, "{text}");
    }
}

/// renegade#634, typesense#2859, frugalos#54: copies of a large snapshot delay the first one.
#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_large_snapshot_gets_more_time_before_it_is_sent_again() {
    let counter = Counter {
        padding: 8 << 20,
        ..Counter::default()
    };
    let how = Start::Bootstrap { context: vec![] };
    let mut config = config(1);
    config.snapshot_resend_ticks = 5;
    let (leader, mut outgoing) =
        start_with_store(config, MemoryLog::default(), how, counter).unwrap();
    let (new, mut answers) = start_with_store(
        self::config(2),
        MemoryLog::default(),
        Start::Join,
        Counter::default(),
    )
    .unwrap();
    leader.add_member(id(2), vec![]).await.unwrap();

    // The snapshot is on its way for at least 20 heartbeats.
    let mut snapshots = 0;
    let mut later_messages = 0;
    while later_messages < 20 {
        tokio::select! {
            Some(transmit) = outgoing.recv() => if transmit.is_snapshot {
                snapshots += 1;
            } else {
                later_messages += snapshots.min(1);
                new.receive(transmit.message);
            },
            Some(transmit) = answers.recv() => leader.receive(transmit.message),
        }
    }
    assert_eq!(snapshots, 1);
}

/// Returns when a command has caused the fault, and another member leads.
async fn fail_leader(members: &[Member], fault: Fault) {
    members[0].fault.set(Some(fault));
    members[1].raft.propose(vec![]).await.unwrap();

    let mut status = members[1].raft.status();
    let replaced = status.wait_for(|status| status.leader.is_some_and(|leader| leader != id(1)));
    let is_replaced = timeout(scaled(TIMEOUT), replaced).await.is_ok();
    assert!(is_replaced, "{fault:?}");
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    DiskHangs,
    DiskIsFull,
    DiskFails,
    DiskPanics,
    ApplyHangs,
    ApplyPanics,
}

/// The present fault of a member.
#[derive(Clone, Default)]
struct Switch(Arc<Mutex<Option<Fault>>>);

impl Switch {
    fn set(&self, fault: Option<Fault>) {
        *self.0.lock().unwrap() = fault;
    }

    fn is(&self, fault: Fault) -> bool {
        *self.0.lock().unwrap() == Some(fault)
    }

    fn block_while(&self, fault: Fault) {
        while self.is(fault) {
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

#[derive(Default)]
struct Counter {
    count: u8,
    /// Makes the snapshot longer.
    padding: usize,
    fault: Switch,
}

impl StateMachine for Counter {
    fn apply(&mut self, _: u64, _: &[u8]) -> Result<Vec<u8>, ApplyError> {
        assert!(!self.fault.is(Fault::ApplyPanics), "on purpose");
        self.fault.block_while(Fault::ApplyHangs);
        self.count += 1;
        Ok(vec![self.count])
    }

    fn snapshot(&self) -> Vec<u8> {
        vec![self.count; 1 + self.padding]
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.count = snapshot[0];
        Ok(())
    }
}

struct Disk {
    log: MemoryLog,
    fault: Switch,
}

impl LogStore for Disk {
    fn load(&mut self) -> Result<Option<PersistentState>, StoreError> {
        self.log.load()
    }

    fn save(&mut self, batch: &[Persist]) -> Result<(), StoreError> {
        assert!(!self.fault.is(Fault::DiskPanics), "on purpose");
        self.fault.block_while(Fault::DiskHangs);
        if self.fault.is(Fault::DiskIsFull) {
            return Err(StoreError::Full);
        }
        if self.fault.is(Fault::DiskFails) {
            let error = std::io::Error::other("on purpose").into();
            return Err(StoreError::Io { error });
        }
        self.log.save(batch)
    }
}

struct Member {
    raft: Raft<Counter>,
    addr: Vec<u8>,
    fault: Switch,
}

/// Three members; each joins through the one before it.
async fn cluster() -> Vec<Member> {
    let mut members: Vec<Member> = Vec::new();
    for number in 1..=3 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string().into_bytes();
        let how = match members.last() {
            None => Start::Bootstrap {
                context: addr.clone(),
            },
            Some(_) => Start::Join,
        };

        let fault = Switch::default();
        let disk = Disk {
            log: MemoryLog::default(),
            fault: fault.clone(),
        };
        let counter = Counter {
            fault: fault.clone(),
            ..Counter::default()
        };
        let (raft, outgoing) = start_with_store(config(number), disk, how, counter).unwrap();
        tokio::spawn(TcpTransport::new(listener).run(raft.clone(), outgoing));

        if let Some(peer) = members.last() {
            raft.join(addr.clone(), id(number - 1), peer.addr.clone())
                .await
                .unwrap();
        }
        members.push(Member { raft, addr, fault });
    }
    members
}

/// A cluster of one, whose leadership is certain.
async fn sole_member() -> Raft<Counter> {
    let how = Start::Bootstrap { context: vec![] };
    let (raft, _) =
        start_with_store(config(1), MemoryLog::default(), how, Counter::default()).unwrap();
    raft.read_barrier().await.unwrap();
    raft
}

/// Times are a quarter of the default.
fn config(number: u64) -> Config {
    let mut config = Config::new(id(number));
    config.tick = Duration::from_millis(25);
    let refused = REFUSED.to_vec();
    config.set_admit(move |_, command| {
        assert_ne!(command, UNPARSABLE, "on purpose");
        (command != refused).then_some(command)
    });
    config
}

fn id(number: u64) -> MemberId {
    MemberId::new(number).unwrap()
}

const REFUSED: &[u8] = b"refused";
const UNPARSABLE: &[u8] = b"unparsable";
const TIMEOUT: Duration = Duration::from_secs(30);
