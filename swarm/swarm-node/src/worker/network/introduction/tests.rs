use std::{net::IpAddr, sync::Arc};

use futures_util::FutureExt;
use overlay_dataplane::AccessPolicy;
use serde_json::json;
use swarm_io::Publisher;
use swarm_state::worker::EndpointPhase;
use tokio::{net::TcpListener, sync::mpsc, task::JoinSet};

use super::*;
use crate::worker::network::{gossip, publish_endpoints, tests};

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_workload_and_its_predecessors_know_each_other_although_the_node_is_new() {
    let port = free_port().await;
    let a = Host::start(1, port, &[1; 100]);
    for number in 0..100 {
        a.publish(number).await;
    }

    let tasks = [[1; 100].as_slice(), &[2]].concat();
    a.assign(&tasks);
    let b = Host::start(2, port, &tasks);
    b.introduce(100).await;

    assert!(a.network.is_discoverable(task(100)));
    assert!((0..100).all(|number| b.network.is_discoverable(task(number))));
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn of_two_concurrent_workloads_the_later_one_knows_the_other() {
    let port = free_port().await;
    let a = Host::start(1, port, &[1, 2]);
    let b = Host::start(2, port, &[1, 2]);

    // A workload that is assigned but has not started holds nobody up.
    assert!(b.introduce(1).await < PEER_TIMEOUT);
    assert!(a.introduce(0).await < PEER_TIMEOUT);

    assert!(a.network.is_discoverable(task(1)));
    assert!(b.network.is_discoverable(task(0)));
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_host_that_does_not_confirm_is_waited_for_once_and_again_after_it_has_answered() {
    let port = free_port().await;
    let tasks = [1, 2, 2, 2, 2, 2];
    let a = Host::start(1, port, &tasks[..1]);
    let b = Host::start(2, port, &tasks);

    // Gossip reaches the first host, but it gets no new assignment.
    assert!(b.introduce(1).await >= PEER_TIMEOUT);
    assert!(b.introduce(2).await < PEER_TIMEOUT / 2);

    a.assign(&tasks[..4]);
    b.introduce(3).await;
    while !b.network.confirmations.overdue().is_empty() {
        b.introduce(3).await;
    }

    let late_assignment = async {
        sleep(5 * OVERDUE_TIMEOUT).await;
        a.assign(&tasks);
    };
    let (waited, ()) = tokio::join!(b.introduce(4), late_assignment);
    assert!(waited > 2 * OVERDUE_TIMEOUT);

    // Gossip notices a daemon that has stopped.
    a.cluster.wait_for_gossip().await.shutdown().await;
    drop(a);
    b.introduce(5).await;
    assert!(b.introduce(5).await < PEER_TIMEOUT / 2);
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_workload_that_is_alone_waits_for_nothing() {
    for (tasks, is_alone) in [(&[1][..], true), (&[1, 1], false), (&[1, 2], false)] {
        let host = Host::start(1, 0, tasks);
        let introduced = introduce(&host.cluster, &host.network, task(0)).now_or_never();
        assert_eq!(introduced.is_some(), is_alone);
    }
}

#[test]
fn a_replica_of_a_large_service_waits_for_its_siblings_only_if_they_are_protected() {
    let hosts = |assignment: &Assignment, id| hosts_of_tasks(assignment, id, &[blue()]).len();
    let spread = |count: u8| assignment(1, &Vec::from_iter(1..=count));
    assert_eq!(hosts(&spread(13), task(0)), 12);

    let mut large = spread(14);
    assert_eq!(hosts(&large, task(0)), 0);
    assert_eq!(hosts(&large, task(99)), 14, "a client of the service");

    let protected = AccessPolicy::default().allow_from("web:80".parse().unwrap());
    Arc::make_mut(&mut large.services[0]).access = protected;
    assert_eq!(hosts(&large, task(0)), 13);
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_taken_gossip_port_is_an_obstacle_until_it_is_free() {
    for protocol in ["udp", "tcp"] {
        let port = free_port().await;
        let addr = (address(1), port);
        let other: Box<dyn Send> = match protocol {
            "udp" => Box::new(tokio::net::UdpSocket::bind(addr).await.unwrap()),
            _ => Box::new(TcpListener::bind(addr).await.unwrap()),
        };

        let host = Host::start(1, port, &[1]);
        let mut obstacles = host.network.watch_obstacle();
        let error = obstacles.wait_until(Option::is_some).await.unwrap();
        assert_eq!(error.kind, swarm_state::RequestErrorKind::Host);
        assert!(error.message.contains(&format!(":{port}/{protocol}")));

        drop(other);
        host.cluster.wait_for_gossip().await;
        assert_eq!(host.network.obstacle(), None);
    }
}

/// A node with a real gossip agent on a loopback address, whose data plane leaves the kernel alone.
struct Host {
    number: u8,
    cluster: ClusterWatch,
    network: Arc<NodeNetwork>,
    assignments: Arc<Publisher<Option<Arc<Assignment>>>>,
    _gossip: JoinSet<()>,
    _dir: tempfile::TempDir,
}

impl Host {
    /// `tasks` has the number of each task's host.
    fn start(number: u8, port: u16, tasks: &[u8]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut config = tests::config(dir.path(), address(number));
        config.node.gossip_port = port;
        let network = Arc::new(NodeNetwork::start_blocking(&config, node(number)).unwrap());

        let (cluster, publishers) = ClusterWatch::new(None);
        let mut gossip = JoinSet::new();
        gossip.spawn(gossip::run(
            cluster.clone(),
            publishers.gossip,
            Arc::clone(&network),
            mpsc::channel(1).0,
            Arc::default(),
        ));

        let host = Self {
            number,
            cluster,
            network,
            assignments: publishers.session.assignment,
            _gossip: gossip,
            _dir: dir,
        };
        host.assign(tasks);
        host.network.enable();
        host
    }

    fn assign(&self, tasks: &[u8]) {
        let assignment = Arc::new(assignment(self.number, tasks));
        self.network.set_assignment(&assignment);
        self.assignments.set(Some(assignment));
    }

    async fn publish(&self, number: u8) {
        let agent = self.cluster.wait_for_gossip().await;
        publish_endpoints(&agent, task(number), &[blue()], EndpointPhase::Ready, None);
    }

    /// Publishes and introduces a task, and returns how long that took.
    async fn introduce(&self, number: u8) -> Duration {
        self.publish(number).await;
        let start = Instant::now();
        introduce(&self.cluster, &self.network, task(number)).await;
        start.elapsed()
    }
}

/// The assignment of a host in a swarm of two, with one service in the network `blue`.
fn assignment(host: u8, tasks: &[u8]) -> Assignment {
    let networks = [NetworkId::from_random([3; _]), blue()];
    let mut assignment = Arc::unwrap_or_clone(tests::assignment(task(0), node(host), networks));

    let nodes = [1, 2].map(|number| {
        json!({"id": node(number), "hostname": "a", "addr": address(number), "down": false})
    });
    assignment.nodes = serde_json::from_value(json!(nodes)).unwrap();
    assignment.nodes.sort_by_key(|node| node.id);

    let tasks = tasks.iter().zip(0..).map(|(host, number)| {
        let interface = json!({
            "network_id": blue(), "addresses": [format!("10.0.0.{}/24", 10 + number)],
            "mac": format!("02:42:0a:00:00:{number:02x}"), "aliases": [],
        });
        json!({"id": task(number), "container_name": format!("web.{number}"), "node": node(*host), "networks": [interface]})
    });
    Arc::make_mut(&mut assignment.services[0]).tasks =
        serde_json::from_value(tasks.collect()).unwrap();
    assignment
}

async fn free_port() -> u16 {
    let listener = TcpListener::bind((address(1), 0)).await.unwrap();
    listener.local_addr().unwrap().port()
}

fn address(host: u8) -> IpAddr {
    [127, 0, 77, host].into()
}

fn node(host: u8) -> NodeId {
    NodeId::from_random([host; _])
}

fn task(number: u8) -> TaskId {
    TaskId::from_random([number; _])
}

fn blue() -> NetworkId {
    NetworkId::from_random([4; _])
}
