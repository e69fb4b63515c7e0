//! Managers that return after another one has forced a new cluster. These tests are inside the crate because
//! they have to open the encrypted Raft log.

use std::{path::Path, time::Duration};

use overlay_raft::{HardState, LogStore as _, Persist, PersistId};
use tokio::time::{sleep, timeout};

use super::{TIMEOUT, found, start};
use crate::{
    Cause, NetworkOptions, Node, RecoveryOptions, Role, security::DataKey, state_file::raft_dir,
};

#[test(slow)]
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_that_was_lost_during_an_election_becomes_a_worker() {
    // Of two managers, each has every committed entry.
    let dir = tempfile::tempdir().unwrap();
    let survivor = found(dir.path()).await;
    let lost = add_manager(dir.path(), "lost", &survivor).await;
    lost.shutdown().await;
    interrupt_an_election(&dir.path().join("lost"));
    force(&survivor).await;

    let returned = start(dir.path(), "lost").await;
    wait_until(|| {
        assert!(!has_conflict(&survivor) && !has_conflict(&returned));
        returned.status().role == Some(Role::Worker)
    })
    .await;
}

#[test(slow)]
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_with_a_later_entry_reports_a_conflict_until_it_joins() {
    let dir = tempfile::tempdir().unwrap();
    let lost = found(dir.path()).await;
    let other = add_manager(dir.path(), "other", &lost).await;
    let behind = add_manager(dir.path(), "survivor", &lost).await;
    behind.shutdown().await;

    let network = NetworkOptions::new("later");
    lost.ensure_network(network).await.unwrap();
    other.shutdown().await;
    lost.shutdown().await;

    let survivor = start(dir.path(), "survivor").await;
    force(&survivor).await;
    let returned = start(dir.path(), "founder").await;
    wait_until(|| has_conflict(&survivor) && has_conflict(&returned)).await;
    assert_eq!(returned.status().role, Some(Role::Manager));

    let ticket = survivor.cluster().ticket(Role::Worker).await.unwrap();
    returned.join(&ticket).await.unwrap();
    assert_eq!(returned.status().role, Some(Role::Worker));
    wait_until(|| !has_conflict(&survivor) && !has_conflict(&returned)).await;
}

async fn add_manager(dir: &Path, name: &str, manager: &Node) -> Node {
    let node = start(dir, name).await;
    let ticket = manager.cluster().ticket(Role::Manager).await.unwrap();
    node.join(&ticket).await.unwrap();
    node
}

/// Makes a stopped manager's log look like that of a candidate that has not yet asked for votes.
fn interrupt_an_election(data_dir: &Path) {
    let dir = raft_dir(data_dir);
    let mut log = DataKey::open(&dir, None).unwrap().open_log(&dir).unwrap();
    let stored = log.load().unwrap().unwrap().hard_state;

    let vote = Persist {
        id: PersistId(0),
        hard_state: HardState {
            term: stored.term + 1,
            vote: Some(stored.member),
            ..stored
        },
        snapshot: None,
        first_index: 0,
        entries: Vec::new(),
    };
    log.save(&[vote]).unwrap();
}

async fn force(manager: &Node) {
    let cluster = manager.cluster();
    let options = RecoveryOptions::default();
    cluster.force_new_cluster(options).await.unwrap();
}

fn has_conflict(node: &Node) -> bool {
    node.findings()
        .iter()
        .any(|finding| finding.cause == Cause::RecoveryConflict)
}

async fn wait_until(condition: impl Fn() -> bool) {
    let holds = async {
        while !condition() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TIMEOUT, holds).await.unwrap();
}
