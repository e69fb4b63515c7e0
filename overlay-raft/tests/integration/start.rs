//! Which logs a member starts from, and joins that are repeated.

use std::path::Path;
use std::time::{Duration, Instant};

use overlay_raft::tokio::{Raft, Start, StartError, TcpTransport, start, start_with_store};
use overlay_raft::{
    Bytes, Config, Consensus, Input, InputError, LogStore, MemoryLog, Output, PersistentState,
    ProposeError, ResumeError, SoleMember, SoleMemberError,
};
use tempfile::tempdir;
use tokio::net::TcpListener;

use crate::pair::{Pair, id};
use crate::tcp::Lines;

#[test]
#[tokio::main(flavor = "current_thread")]
async fn only_its_owner_starts_from_a_log() {
    let (_founder, peer) = founder().await;
    let dir = tempdir().unwrap();
    let (owner, addr) = run(config(3), dir.path(), Start::Join).await.unwrap();
    owner.join(addr, id(1), peer).await.unwrap();
    owner.shutdown().await;

    for how in [Start::Resume, Start::Join, bootstrap()] {
        let error = run(config(2), dir.path(), how).await.unwrap_err();
        assert!(
            matches!(error, StartError::Resume(ResumeError::OtherMember { .. })),
            "{error}"
        );
    }

    let second_join = run(config(3), dir.path(), Start::Join).await;
    assert!(matches!(second_join, Err(StartError::NotEmpty)));
    run(config(3), dir.path(), Start::Resume).await.unwrap();
}

#[test]
fn the_state_machine_checks_the_owner_without_a_driver() {
    let error = Consensus::new(config(2), founders_state(), Instant::now(), 1).unwrap_err();
    assert_eq!(
        error,
        ResumeError::OtherMember {
            expected: id(2),
            found: id(1)
        }
    );
}

#[test]
fn a_recovery_neither_takes_another_members_log_nor_overwrites_one() {
    let member = |number| SoleMember {
        id: id(number),
        context: vec![],
        command: Bytes::new(),
    };
    let mut log = MemoryLog::from(founders_state());

    let rewritten = member(2).rewrite_log(&mut log, Lines::default());
    assert!(matches!(rewritten, Err(SoleMemberError::Resume(_))));

    let backup = founders_state().snapshot.unwrap();
    let restored = member(1).restore(backup, &mut log, Lines::default());
    assert!(matches!(restored, Err(SoleMemberError::NotEmpty)));
    assert_eq!(log.load().unwrap(), Some(founders_state()));
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_member_that_knows_its_cluster_starts_in_no_other() {
    let start_in = |cluster, log: MemoryLog, how| {
        let mut config = config(1);
        config.cluster = Some(cluster);
        start_with_store(config, log, how, Lines::default())
    };

    for (log, how) in [
        (founders_state().into(), Start::Resume),
        (MemoryLog::default(), bootstrap()),
    ] {
        let error = start_in(CLUSTER + 1, log, how).unwrap_err();
        assert!(
            matches!(error, StartError::Resume(ResumeError::OtherCluster { .. })),
            "{error}"
        );
    }

    let (raft, _) = start_in(CLUSTER, founders_state().into(), Start::Resume).unwrap();
    assert_eq!(raft.status().borrow().cluster, Some(CLUSTER));
}

#[test]
fn a_new_member_that_knows_its_cluster_follows_no_other() {
    let mut pair = Pair::new(1);
    pair.run(3);
    let mut config = config(2);
    config.cluster = Some(CLUSTER);
    let mut member = Consensus::new(config, PersistentState::empty(id(2)), pair.now, 1).unwrap();

    let result = member.handle_input(pair.now, Input::Message(pair.messages[0].clone()));
    assert_eq!(result, Err(InputError::OtherCluster { from: id(1) }));
}

/// redisraft#187.
#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_join_that_timed_out_can_be_repeated_under_any_id() {
    for number in [2, 3] {
        let dir = tempdir().unwrap();
        fail_to_join(dir.path()).await;

        let (_founder, peer) = founder().await;
        let (raft, addr) = run(config(number), dir.path(), Start::Join).await.unwrap();
        raft.join(addr, id(1), peer).await.unwrap();
        raft.propose(b"a".to_vec()).await.unwrap();
    }
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_failed_join_leaves_nothing_that_others_could_resume() {
    let dir = tempdir().unwrap();
    fail_to_join(dir.path()).await;

    let resumed = run(config(3), dir.path(), Start::Resume).await;
    assert!(matches!(resumed, Err(StartError::LogLost)));
    run(config(2), dir.path(), bootstrap()).await.unwrap();
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_join_with_a_wrong_address_can_be_corrected() {
    let (founder, peer) = founder().await;
    let dir = tempdir().unwrap();
    let (raft, addr) = run(config(2), dir.path(), Start::Join).await.unwrap();

    let mut status = founder.status();
    tokio::select! {
        result = raft.join(NOWHERE.into(), id(1), peer.clone()) => panic!("{result:?}"),
        _ = status.wait_for(|status| status.members.contains_key(&id(2))) => {}
    }
    raft.join(addr, id(1), peer).await.unwrap();
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_join_that_was_interrupted_while_catching_up_keeps_its_log() {
    let mut state = founders_state();
    state.hard_state.member = id(2);
    let membership = &mut state.snapshot.as_mut().unwrap().membership;
    membership.members.insert(id(2), vec![]);
    membership.learners.insert(id(2));

    let (raft, _) = start_with_store(
        config(2),
        MemoryLog::from(state),
        Start::Join,
        Lines::default(),
    )
    .unwrap();
    assert_eq!(raft.status().borrow().members.len(), 2);
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_removed_member_does_not_wait_for_a_vote() {
    let mut state = founders_state();
    state.hard_state.member = id(2);
    state
        .snapshot
        .as_mut()
        .unwrap()
        .membership
        .removed
        .insert(id(2));

    let log = MemoryLog::from(state);
    let (raft, _) = start_with_store(config(2), log, Start::Resume, Lines::default()).unwrap();
    let joined = raft.join(vec![], id(1), NOWHERE.into()).await;
    assert_eq!(joined, Err(ProposeError::MemberRemoved { id: id(2) }));
}

#[test]
fn a_second_host_with_the_id_of_a_learner_replaces_it_only_if_that_is_silent() {
    let mut pair = Pair::new(1);
    pair.run(5);
    let start = pair.now;
    let newcomer = || Consensus::new(config(3), PersistentState::empty(id(3)), start, 1).unwrap();
    let join_from = |pair: &mut Pair, addr: &'static str| {
        let mut host = newcomer();
        let join = Input::Join {
            context: addr.into(),
            peer: id(2),
            peer_context: Bytes::new(),
        };
        host.handle_input(start, join).unwrap();
        while let Some(output) = host.poll_output() {
            if let Output::Transmit(request) = output {
                pair.members[1]
                    .handle_input(pair.now, Input::Message(request.message))
                    .unwrap();
            }
        }
        pair.run(3);
        pair.members[0].status().members[&id(3)].clone()
    };

    pair.members.push(newcomer());
    pair.hanging_disk = Some(2);
    assert_eq!(join_from(&mut pair, "first"), b"first");
    assert_eq!(join_from(&mut pair, "second"), b"first");

    pair.members.pop();
    pair.run(50);
    assert_eq!(join_from(&mut pair, "second"), b"second");
}

/// Lets member 2 ask a peer that does not run.
async fn fail_to_join(dir: &Path) {
    let mut config = config(2);
    config.proposal_timeout = Duration::from_millis(10);
    let (raft, addr) = run(config, dir, Start::Join).await.unwrap();

    let error = raft.join(addr, id(1), NOWHERE.into()).await.unwrap_err();
    assert_eq!(error, ProposeError::JoinUnanswered);
    raft.shutdown().await;
}

/// Starts member 1 in a new cluster, and returns it with its address.
async fn founder() -> (Raft<Lines>, Vec<u8>) {
    let (transport, addr) = transport().await;
    let how = Start::Bootstrap {
        context: addr.clone(),
    };
    let (raft, outgoing) =
        start_with_store(config(1), MemoryLog::default(), how, Lines::default()).unwrap();
    tokio::spawn(transport.run(raft.clone(), outgoing));
    (raft, addr)
}

async fn run(config: Config, dir: &Path, how: Start) -> Result<(Raft<Lines>, Vec<u8>), StartError> {
    let (transport, addr) = transport().await;
    let (raft, outgoing) = start(config, dir, how, Lines::default())?;
    tokio::spawn(transport.run(raft.clone(), outgoing));
    Ok((raft, addr))
}

async fn transport() -> (TcpTransport, Vec<u8>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    (TcpTransport::new(listener), addr.into())
}

fn config(number: u64) -> Config {
    Config::new(id(number))
}

fn bootstrap() -> Start {
    Start::Bootstrap { context: vec![] }
}

fn founders_state() -> PersistentState {
    PersistentState::bootstrap(id(1), vec![], Bytes::new(), CLUSTER)
}

const CLUSTER: u64 = 7;
const NOWHERE: &str = "127.0.0.1:1";
