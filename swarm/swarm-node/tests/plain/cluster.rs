//! Test nodes, and the parts of the API that need no more than those.

use std::{pin::pin, time::Duration};

use futures_util::{FutureExt, stream::FusedStream};
use swarm_node::{
    AttachOptions, Cause, ClusterOptions, ErrorKind, Event, Events, HostPort, Id, LeaveOptions,
    NetworkOptions, Node, Peer, PortRange, Protocol, Role, ServiceOptions, Ticket,
    diagnosis::TraceRequest,
};
use tempfile::{TempDir, tempdir};
use tokio::{
    net::TcpListener,
    time::{sleep, timeout},
};

use crate::guide;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_guides_test_also_runs_on_several_threads() {
    let dir = tempdir().unwrap();
    with_timeout(guide::fail_over(dir.path())).await.unwrap();
}

#[tokio::test]
async fn the_debug_output_of_a_node_leaves_out_its_internal_state() {
    let dir = tempdir().unwrap();
    let node = with_timeout(start(&dir, 1)).await;

    let text = format!("{node:?}");
    assert!(text.contains("host1") && text.len() < 500, "{text}");
}

#[tokio::test]
async fn test_nodes_have_no_findings_and_refuse_what_needs_the_kernel() {
    with_timeout(async {
        let (_dir, [manager, worker]) = cluster([Role::Manager, Role::Worker]).await;
        manager
            .ensure_network(NetworkOptions::new("app").encrypted())
            .await
            .unwrap();

        for result in [
            worker
                .attach(AttachOptions::tap("a", "tap0", "app"))
                .await
                .map(drop),
            worker.expose("app").await.map(drop),
            manager
                .trace(TraceRequest::new("host0", "192.0.2.1:9"))
                .await
                .map(drop),
        ] {
            let error = result.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::FailedPrecondition);
            assert!(error.to_string().contains("test_builder"), "{error}");
        }

        // A real node checks its host after 5 s. The disk is real here too, and may be slow or nearly full.
        sleep(Duration::from_secs(7)).await;
        for (_, finding) in manager.diagnose().await.unwrap().findings() {
            assert!(
                matches!(finding.cause, Cause::SlowDisk | Cause::NearlyFullDisk),
                "{finding}"
            );
        }
    })
    .await;
}

#[tokio::test]
async fn a_peer_that_is_down_differs_from_one_that_is_removed() {
    with_timeout(async {
        let (_dir, [manager, leaving, running]) =
            cluster([Role::Manager, Role::Worker, Role::Worker]).await;
        let mut events = manager.events();
        let [mut down, up] = [&leaving, &running].map(|node| {
            let mut peer = Peer::new(id(node), node.hostname());
            peer.addr = node.status().addr;
            peer
        });
        until(&mut events, Event::PeerUp(up.clone())).await;

        leaving.leave(LeaveOptions::default()).await.unwrap();
        down.is_up = false;
        until(&mut events, Event::PeerDown(down.clone())).await;
        let initial = until(&mut manager.events(), Event::InitialStateComplete).await;
        assert!(initial.contains(&Event::PeerDown(down.clone())));

        for peer in [down, up] {
            let cluster = manager.cluster();
            let removal = tokio::spawn(async move { cluster.remove_peer(peer.id).await });
            removal.await.unwrap().unwrap();
            let before = until(&mut events, Event::PeerRemoved(peer)).await;
            assert!(
                !before
                    .iter()
                    .any(|event| matches!(event, Event::PeerDown(_)))
            );
        }
    })
    .await;
}

#[tokio::test]
async fn events_survive_cancellation_a_new_role_and_an_outage() {
    with_timeout(async {
        let (_dir, [manager, node]) = cluster([Role::Manager, Role::Worker]).await;
        let create = async |name| {
            let network = manager.ensure_network(NetworkOptions::new(name)).await;
            Event::NetworkAdded(network.unwrap())
        };

        // A later subscriber must not be served what an earlier one has left behind.
        for name in ["a", "b"] {
            let added = create(name).await;
            let initial = until(&mut node.events(), Event::InitialStateComplete).await;
            assert!(initial.contains(&added), "{initial:?}");
        }

        // One stream is parked in the middle of a wait, and the other is cancelled at every poll.
        let mut parked = node.events();
        until(&mut parked, Event::InitialStateComplete).await;
        while parked.next().now_or_never().is_some() {}
        let mut cancelled = node.events();
        let added = create("c").await;
        while cancelled.next().now_or_never() != Some(Some(added.clone())) {
            sleep(Duration::from_millis(5)).await;
        }

        manager
            .cluster()
            .set_role(id(&node), Role::Manager)
            .await
            .unwrap();
        while node.status().role != Some(Role::Manager) {
            cancelled.next().await.unwrap();
        }
        let latest = create("d").await;
        let mut seen = until(&mut parked, latest).await;

        manager.shutdown().await;
        seen.extend(until(&mut parked, Event::LeaderLost).await);
        assert!(seen.contains(&added), "{seen:?}");
        assert!(!seen.iter().any(|event| matches!(
            event,
            Event::NetworkRemoved(_) | Event::InitialStateComplete
        )));
        until(&mut node.events(), Event::InitialStateComplete).await;

        let cluster = node.cluster();
        drop(node);
        while parked.next().await.is_some() {}
        assert!(parked.is_terminated());
        assert_eq!(cluster.peers().unwrap_err().kind(), ErrorKind::Closed);
    })
    .await;
}

#[tokio::test]
async fn a_new_authority_waits_for_an_absent_peer_and_ends_the_old_tickets() {
    with_timeout(async {
        let (dir, [manager, compromised, worker]) =
            cluster([Role::Manager, Role::Manager, Role::Worker]).await;
        let cluster = manager.cluster();
        let stolen = cluster.ticket(Role::Manager).await.unwrap();
        let newcomer = start(&dir, 3).await;
        let peer = id(&compromised);
        worker.shutdown().await;

        let mut expelled = pin!(guide::expel_manager(&cluster, peer));
        let rejected = async {
            while token(&cluster.ticket(Role::Manager).await.unwrap()) == token(&stolen) {
                sleep(Duration::from_millis(20)).await;
            }
            newcomer.join(&stolen).await.unwrap_err()
        };
        tokio::select! {
            result = &mut expelled => panic!("did not wait for the worker: {result:?}"),
            error = rejected => assert_eq!(error.kind(), ErrorKind::InvalidArgument),
        }
        let interim = cluster.ticket(Role::Worker).await.unwrap();

        let worker = start(&dir, 2).await;
        expelled.await.unwrap();
        let findings = manager.cluster_findings();
        assert!(
            findings
                .iter()
                .all(|finding| finding.cause != Cause::SharedAuthorityKey)
        );
        let error = newcomer.join(&interim).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidArgument);

        guide::expel_manager(&cluster, peer).await.unwrap();
        let ticket = cluster.ticket(Role::Worker).await.unwrap();
        newcomer.join(&ticket).await.unwrap();
        worker.join(&stolen).await.unwrap();
        worker.networks().await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn the_initial_state_is_empty_outside_a_cluster_and_unknown_while_the_node_cannot_run() {
    with_timeout(async {
        let dir = tempdir().unwrap();
        let node = start(&dir, 0).await;
        let initial = until(&mut node.events(), Event::InitialStateComplete).await;
        assert_eq!(initial[0], Event::StatusChanged(node.status()));

        node.init(ClusterOptions::default()).await.unwrap();
        let active = node.status();
        node.shutdown().await;
        let other_listener = TcpListener::bind((active.addr.unwrap(), 12377))
            .await
            .unwrap();
        let node = start(&dir, 0).await;
        let mut events = node.events();
        while let Some(event) = events.next().now_or_never() {
            assert_ne!(event.unwrap(), Event::InitialStateComplete);
        }

        drop(other_listener);
        let initial = until(&mut events, Event::InitialStateComplete).await;
        assert!(initial.contains(&Event::StatusChanged(active)));
    })
    .await;
}

#[test]
fn ports_and_policies_share_one_protocol() {
    let range = PortRange::single(Protocol::Sctp, 80);
    let service = ServiceOptions::new("web", "app").publish(range.protocol, 8080, 80);
    assert_eq!(service.ports[0].protocol, Protocol::Sctp);

    let port: HostPort = serde_json::from_str(r#"{"HostPort": 1, "TargetPort": 2}"#).unwrap();
    assert_eq!(port, HostPort::tcp(1, 2));
}

#[test]
fn made_up_ids_sort_like_their_numbers() {
    let ids = [0, 9, 10, 36, u128::MAX].map(Id::from_u128);
    assert!(ids.is_sorted_by(|a, b| a < b));
}

pub(crate) async fn with_timeout<T>(test: impl Future<Output = T>) -> T {
    timeout(Duration::from_secs(240), test).await.unwrap()
}

pub(crate) async fn cluster<const N: usize>(roles: [Role; N]) -> (TempDir, [Node; N]) {
    let dir = tempdir().unwrap();
    let mut nodes: Vec<Node> = Vec::new();
    for role in roles {
        let node = start(&dir, nodes.len()).await;
        match nodes.first() {
            Some(first) => {
                let ticket = first.cluster().ticket(role).await.unwrap();
                node.join(&ticket).await.unwrap();
            }
            None => node.init(ClusterOptions::default()).await.unwrap(),
        }
        nodes.push(node);
    }
    (dir, nodes.try_into().unwrap())
}

pub(crate) async fn start(dir: &TempDir, number: usize) -> Node {
    let name = format!("host{number}");
    let builder = Node::test_builder(dir.path().join(&name)).hostname(name);
    builder.start().await.unwrap()
}

/// Waits for an event, and returns those before it.
async fn until(events: &mut Events, expected: Event) -> Vec<Event> {
    let mut before = Vec::new();
    loop {
        let event = events.next().await.unwrap();
        if event == expected {
            return before;
        }
        before.push(event);
    }
}

pub(crate) fn id(node: &Node) -> Id {
    node.status().id.unwrap()
}

fn token(ticket: &Ticket) -> String {
    ticket.to_string().split_once('@').unwrap().0.to_owned()
}
