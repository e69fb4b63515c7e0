//! Who may say what on the manager port. These tests run real nodes, and are inside the crate because the
//! table has to name the private message types. `limits` and `lost_managers` share their helpers.

mod limits;
mod lost_managers;
mod peer;
mod table;

use std::{net::SocketAddr, path::Path, time::Duration};

use serde_json::json;
use swarm_state::State;
use tokio::time::{sleep, timeout};

use self::{
    peer::Peer,
    table::{Sender, rows},
};
use super::{ClusterOptions, Node, RecoveryOptions};
use crate::{
    model::Role,
    rpc::{enrollment, messages::IssueRequest},
    security::{CertRole, NodeIdentity, NodeKey},
};

#[test]
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn every_message_is_served_only_to_its_senders_before_and_after_a_recovery() {
    let dir = tempfile::tempdir().unwrap();
    let founder = found(dir.path()).await;
    let mut senders = vec![(Sender::Stranger, None), (Sender::TokenHolder, None)];
    for sender in [
        Sender::Worker,
        Sender::RemovedWorker,
        Sender::DemotedManager,
    ] {
        senders.push((
            sender,
            Some(former_node(dir.path(), &founder, sender).await),
        ));
    }

    let backup = founder.cluster().backup().await.unwrap();
    let newer = enroll(&founder, Role::Manager).await;
    check_table(&founder, &senders).await;
    founder.shutdown().await;

    let restored = start(dir.path(), "restored").await;
    restored
        .cluster()
        .restore(backup, RecoveryOptions::default())
        .await
        .unwrap();
    senders.push((Sender::UnknownManager, Some(newer)));
    check_table(&restored, &senders).await;
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn what_a_worker_says_about_another_epoch_raises_no_conflict() {
    let dir = tempfile::tempdir().unwrap();
    let manager = found(dir.path()).await;
    let epochs = manager.raw.active().unwrap().credentials().epochs;
    sleep(Duration::from_secs(3)).await; // a leader that was heard just now would then disprove our epoch

    for sender in [Sender::Worker, Sender::RemovedWorker] {
        let identity = former_node(dir.path(), &manager, sender).await;
        let mut peer = Peer::new(&manager, sender, Some(identity)).await;
        peer.greeting["statement"]["testimony"] = json!({
            "lineage": {"epoch": 7, "predecessors": [[0, {"continued": {"term": 99, "index": 9999}}]]},
            "age": Duration::from_secs(1 << 30),
            "leader_silence": Duration::ZERO,
            "is_contested": false,
        });

        let welcome = peer
            .exchange(json!({"hello": "greet"}), &[], "/refusal")
            .await;
        assert_eq!(welcome.unwrap(), "other_epoch");
        assert!(!epochs.is_superseded());
        assert_eq!(
            (epochs.conflict(), epochs.refused_epochs()),
            (None, Vec::new())
        );
    }
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_workers_claims_and_messages_are_limited() {
    let dir = tempfile::tempdir().unwrap();
    let manager = found(dir.path()).await;
    let identity = former_node(dir.path(), &manager, Sender::Worker).await;
    let peer = Peer::new(&manager, Sender::Worker, Some(identity)).await;
    let session = || json!({"hello": "session"});

    for (field, claim) in [
        ("description", json!({"Hostname": "Founder"})),
        ("addr", json!(address(&manager).ip())),
        ("data_path_addr", json!(address(&manager).ip())),
    ] {
        let mut register = peer.registration();
        register["register"][field] = claim;
        let reason = peer
            .exchange(session(), &[register], "/rejected/message")
            .await;
        assert!(reason.unwrap().to_string().contains("belongs to node"));
    }

    let mut long = peer.registration();
    long["register"]["padding"] = json!("x".repeat(300_000));
    assert_eq!(peer.exchange(session(), &[long], "/registered").await, None);

    for (values, is_served) in [(200_000, true), (400_000, false)] {
        let request = json!({"request": {"find_obsolete_images": vec![""; values]}});
        let response = peer
            .exchange(session(), &[peer.registration(), request], "/response")
            .await;
        assert_eq!(response.is_some(), is_served, "{values}");
    }
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_managers_certificate_is_recorded_before_it_is_handed_out() {
    let dir = tempfile::tempdir().unwrap();
    let manager = found(dir.path()).await;
    let identity = enroll(&manager, Role::Manager).await;
    let peer = Peer::new(&manager, Sender::Manager, Some(identity)).await;
    let hello = json!({"hello": "renew_certificate", "csr_pem": peer.key.csr().unwrap()});

    // A record that is only on its way could win the race once.
    for _ in 0..10 {
        let reply = peer.exchange(hello.clone(), &[], "").await.unwrap();
        let recorded = manager
            .raw
            .read(|state| state.node(peer.id).unwrap().renewal.issued);

        let [ca, certificate] = ["ca_pem", "cert_pem"].map(|field| reply[field].as_str().unwrap());
        let issued = NodeIdentity::new(ca, certificate, peer.key.pem()).unwrap();
        assert_eq!(issued.subject().role, CertRole::Manager);
        assert_eq!(issued.subject().generation, recorded.unwrap());
    }
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn renewals_with_a_copy_of_its_key_do_not_lock_a_node_out() {
    let dir = tempfile::tempdir().unwrap();
    let manager = found(dir.path()).await;
    let original = enroll(&manager, Role::Worker).await;
    let renew = async |identity: &NodeIdentity| {
        let key = NodeKey::generate().unwrap();
        enrollment::renew_certificate(address(&manager), identity, &key).await
    };

    let copy = renew(&original).await.unwrap();
    renew(&copy).await.unwrap();

    // A worker gets its certificate before the renewal is recorded.
    let subject = copy.subject();
    let presented = |state: &State| state.node(subject.node_id).unwrap().renewal.presented;
    let recorded = async {
        while manager.raw.read(presented).unwrap() < subject.generation {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, recorded).await.unwrap();

    renew(&original).await.unwrap();
}

async fn check_table(manager: &Node, senders: &[(Sender, Option<NodeIdentity>)]) {
    // The manager shows that the messages which nobody else may send are well-formed.
    let control = (Sender::Manager, Some(enroll(manager, Role::Manager).await));
    for (sender, identity) in std::iter::once(&control).chain(senders) {
        let mut peer = Peer::new(manager, *sender, identity.clone()).await;
        for row in rows(&peer) {
            let is_allowed = row.senders.contains(sender);
            assert_eq!(
                peer.is_served(&row).await,
                is_allowed,
                "{sender:?}: {row:?}"
            );

            if !is_allowed {
                let greeting = peer.greeting.take();
                assert!(
                    !peer.is_served(&row).await,
                    "{sender:?}, without a greeting: {row:?}"
                );
                peer.greeting = greeting;
            }
        }
    }
}

/// Lets a real node become this kind of sender, and returns the certificate with which it joined.
async fn former_node(dir: &Path, manager: &Node, sender: Sender) -> NodeIdentity {
    let cluster = manager.cluster();
    let node = start(dir, &format!("{sender:?}")).await;
    let role = Role::of(sender == Sender::DemotedManager);
    node.join(&cluster.ticket(role).await.unwrap())
        .await
        .unwrap();
    let identity = node.raw.active().unwrap().credentials().identity;

    let id = node.status().id.unwrap();
    cluster.set_role(id, Role::Worker).await.unwrap();
    let demoted = async {
        while node.status().role != Some(Role::Worker) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, demoted).await.unwrap();

    node.shutdown().await;
    if sender == Sender::RemovedWorker {
        cluster.remove_peer(id).await.unwrap();
    }
    NodeIdentity::clone(&identity)
}

async fn enroll(manager: &Node, role: Role) -> NodeIdentity {
    let token = manager.cluster().ticket(role).await.unwrap().token;
    let ca_pem = enrollment::fetch_root_ca(address(manager), &token)
        .await
        .unwrap();
    let request = IssueRequest {
        token: token.to_string(),
        version: swarm_state::Version::current(),
        ..IssueRequest::default()
    };
    enrollment::request_certificate(
        address(manager),
        &ca_pem,
        &NodeKey::generate().unwrap(),
        request,
    )
    .await
    .unwrap()
}

async fn found(dir: &Path) -> Node {
    let node = start(dir, "founder").await;
    node.init(ClusterOptions::default()).await.unwrap();
    node
}

async fn start(dir: &Path, name: &str) -> Node {
    Node::test_builder(dir.join(name))
        .hostname(name)
        .start()
        .await
        .unwrap()
}

fn address(manager: &Node) -> SocketAddr {
    manager.raw.active().unwrap().addresses.manager_addr()
}

const TIMEOUT: Duration = Duration::from_secs(60);
