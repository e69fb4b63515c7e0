//! What a compromised worker can make a manager hold, and for how long.

use std::time::Duration;

use serde_json::json;
use tokio::time::{sleep, timeout};

use super::{Peer, Sender, TIMEOUT, enroll, former_node, found};
use crate::{model::Role, rpc::Connection};

#[test]
#[tokio::main(flavor = "current_thread")]
async fn relayed_sessions_count_as_connections_of_their_worker() {
    let dir = tempfile::tempdir().unwrap();
    let leader = found(dir.path()).await;
    let worker = former_node(dir.path(), &leader, Sender::Worker).await;
    let identity = enroll(&leader, Role::Manager).await;
    let follower = Peer::new(&leader, Sender::Manager, Some(identity)).await;

    let hello = json!({"hello": "session_of", "node": worker.subject().node_id});
    let mut welcomed = Vec::new();
    for _ in 0..20 {
        let mut connection = follower.send(hello.clone(), &[]).await;
        if connection.recv_bytes(TIMEOUT).await.is_ok() {
            welcomed.push(connection);
        }
    }
    assert_eq!(welcomed.len(), 16);
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_removed_worker_cannot_finish_its_return() {
    let dir = tempfile::tempdir().unwrap();
    let manager = found(dir.path()).await;
    let identity = former_node(dir.path(), &manager, Sender::Worker).await;
    let peer = Peer::new(&manager, Sender::Worker, Some(identity)).await;

    let mut connection = peer.send(json!({"hello": "return"}), &[]).await;
    connection.recv_bytes(TIMEOUT).await.unwrap();
    let id = peer.id.as_str().parse().unwrap();
    manager.cluster().remove_peer(id).await.unwrap();

    // Silence alone would end the connection only after 30 s.
    let closed = timeout(Duration::from_secs(20), connection.recv_bytes(None)).await;
    closed.unwrap().unwrap_err();
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_superseded_session_ends_although_its_worker_does_not_read() {
    let dir = tempfile::tempdir().unwrap();
    let manager = found(dir.path()).await;
    let identity = former_node(dir.path(), &manager, Sender::Worker).await;
    let peer = Peer::new(&manager, Sender::Worker, Some(identity)).await;
    let hello = json!({"hello": "session"});
    let register = [peer.registration()];

    // The responses repeat the image's name, so together they are more than the sockets can buffer.
    let mut stalled = peer.send(hello.clone(), &register).await;
    let request = json!({"request": {"find_obsolete_images": ["x".repeat(3 << 20)]}});
    for _ in 0..3 {
        stalled.send(&request).await.unwrap();
    }
    let alive = timeout(Duration::from_secs(2), send_heartbeats(&mut stalled)).await;
    alive.unwrap_err();

    // The kernel would end the connection only after a minute without any progress.
    let _successor = peer.send(hello, &register).await;
    let closed = timeout(Duration::from_secs(30), send_heartbeats(&mut stalled)).await;
    closed.unwrap();
}

/// Returns when the manager has closed the connection.
async fn send_heartbeats(connection: &mut Connection) {
    while connection.send("heartbeat").await.is_ok() {
        sleep(Duration::from_millis(100)).await;
    }
}
