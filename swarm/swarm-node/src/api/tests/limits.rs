//! What a compromised worker can make a manager hold, and for how long.

use std::time::Duration;

use serde_json::json;
use swarm_state::{AttachRequest, TaskId};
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
async fn a_return_may_be_as_long_as_a_message_of_a_session() {
    let dir = tempfile::tempdir().unwrap();
    let manager = found(dir.path()).await;
    let identity = former_node(dir.path(), &manager, Sender::Worker).await;
    let peer = Peer::new(&manager, Sender::Worker, Some(identity)).await;

    // A node with hundreds of attachments needs more than the limit of a new connection.
    for (len, is_served) in [(1 << 20, true), (5 << 20, false)] {
        let request = json!({
            "running": {"services": {}, "attachments": [], "subnets": {}},
            "padding": "x".repeat(len),
        });
        let reply = peer
            .exchange(json!({"hello": "return"}), &[request], "")
            .await;
        assert_eq!(reply.is_some(), is_served, "{len}");
    }
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_request_changes_a_limited_number_of_attachments() {
    let dir = tempfile::tempdir().unwrap();
    let manager = found(dir.path()).await;
    let identity = former_node(dir.path(), &manager, Sender::Worker).await;
    let peer = Peer::new(&manager, Sender::Worker, Some(identity)).await;

    let max = AttachRequest::MAX_PER_OPERATION;
    for (count, is_served) in [(max, true), (max + 1, false)] {
        let detach = vec![TaskId::from_random([1; 16]); count];
        let request = json!({"request": {"update_attachments": {"detach": detach, "attach": []}}});
        let messages = [peer.registration(), request];
        let response = peer
            .exchange(json!({"hello": "session"}), &messages, "/response")
            .await
            .unwrap();
        assert_eq!(response.get("Ok").is_some(), is_served, "{response}");
    }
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
