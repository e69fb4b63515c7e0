//! What a node keeps and shows of the store when its role, its cluster or its process ends.

use std::{fs, time::Duration};

use swarm_node::{
    ClusterOptions, ErrorKind, LeaveOptions, Role,
    store::{Change, MANAGERS_PREFIX},
};
use tokio::{net::TcpListener, time::timeout};

use crate::cluster::{cluster, id, start, with_timeout};

#[tokio::test]
async fn a_demoted_manager_forgets_the_managers_keys_even_after_a_crash() {
    with_timeout(async {
        let (dir, [leader, node]) = cluster([Role::Manager; 2]).await;
        let key = format!("{MANAGERS_PREFIX}password");
        leader.store().put(&key, "swordfish").await.unwrap();
        let mut watch = node.store().watch(MANAGERS_PREFIX);
        while watch.get(&key).is_none() {
            watch.next().await.unwrap();
        }
        let log = dir.path().join("host1/raft/raft.redb");
        let content = fs::read(&log).unwrap();

        leader
            .cluster()
            .set_role(id(&node), Role::Worker)
            .await
            .unwrap();
        let mut changes = Vec::new();
        let error = loop {
            match watch.next().await {
                Ok(update) => changes.extend(update.changes),
                Err(error) => break error,
            }
        };
        assert_eq!(error.kind(), ErrorKind::PermissionDenied);
        assert!(matches!(changes[..], [Change::Delete(_)]), "{changes:?}");

        // The process has ended after it saved its new role.
        node.shutdown().await;
        fs::create_dir(log.parent().unwrap()).unwrap();
        fs::write(&log, content).unwrap();
        let _node = start(&dir, 1).await;
        assert!(!log.exists());
    })
    .await;
}

#[tokio::test]
async fn a_manager_keeps_its_content_across_restarts_in_an_outage() {
    with_timeout(async {
        let (dir, [node, other]) = cluster([Role::Manager; 2]).await;
        let revision = node.store().put("job", "saved").await.unwrap();
        let addr = node.status().addr.unwrap();
        other.shutdown().await;
        let store = node.store();
        let uncommitted = timeout(Duration::from_secs(2), store.put("job", "lost")).await;
        assert!(!matches!(uncommitted, Ok(Ok(_))));
        node.shutdown().await;

        let other_listener = TcpListener::bind((addr, 12377)).await.unwrap();
        start(&dir, 0).await.shutdown().await;
        drop(other_listener);

        let node = start(&dir, 0).await;
        assert_eq!(node.store().cached("").unwrap().revision, revision);
    })
    .await;
}

#[tokio::test]
async fn a_watch_does_not_follow_its_node_into_another_cluster() {
    with_timeout(async {
        let (_dir, [node]) = cluster([Role::Manager]).await;
        node.store().put("job", "").await.unwrap();
        let mut watch = node.store().watch("");
        watch.next().await.unwrap();

        node.leave(LeaveOptions::default().force()).await.unwrap();
        node.init(ClusterOptions::default()).await.unwrap();
        node.store().get("job").await.unwrap();
        assert_eq!(
            watch.next().await.unwrap_err().kind(),
            ErrorKind::NotInCluster
        );
    })
    .await;
}
