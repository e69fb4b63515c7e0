//! The eBPF fast path: what it carries, what it must not bypass, and its life cycle.

mod cards;
mod differential;
mod encrypted;
mod lifecycle;
mod obstacles;

use std::{sync::Arc, time::Duration};

use overlay_dataplane::{FastPathObstacle, FastPathStatus, NetNs, Protocol, Service, Traffic};
use test_harness::wait_until;

use crate::{
    cluster::{Cluster, Kind, use_fast_path},
    programs::{BLOCK_LEN, ask_udp, echo_block, expect, ip, serve, serve_echo, shell, udp_socket},
};

const TIMEOUT: Duration = Duration::from_secs(20);
/// Longer than a lease.
const LEASE: Duration = Duration::from_millis(150);

#[test(root, programs("ethtool"))]
fn it_carries_both_ip_versions_between_hosts_and_within_one() {
    use_fast_path();
    for cluster in [Cluster::new(2), Cluster::with_ipv6_underlay(2)] {
        let pair = Pair::on(cluster);
        let neighbour = pair.cluster.add_dual_stack_workload(0, 12, &[1]);
        serve(&neighbour, "server");
        for server in [&pair.server, &neighbour] {
            serve_echo(server);
        }

        for offloads in ["on", "off"] {
            set_offloads(&pair.cluster, offloads);
            for addr in ["10.0.1.11", "fd00:1::11"] {
                expect_tunnelled(&pair.cluster, &pair.client, addr, 80);
                echo_block(&pair.client, addr, 81);
            }
        }
        for addr in ["10.0.1.12", "fd00:1::12"] {
            let local = || pair.status(0).local_packets;
            expect_carried(&pair.client, addr, 80, || vec![local() / 2]);
            echo_block(&pair.client, addr, 81);
        }

        // The counters of workloads and of tunnels include that traffic.
        let received = neighbour.run(Traffic::read).unwrap().unwrap();
        assert!(received.received_bytes > 2 * BLOCK_LEN, "{received:?}");
        assert!(pair.cluster.planes[0].sent_bytes().unwrap()["1"] > 4 * BLOCK_LEN);
    }
}

#[test(root, programs("ethtool"))]
fn it_carries_the_routing_mesh() {
    use_fast_path();
    let cluster = Cluster::new(2);
    let service = Service::new("web")
        .with_port(Protocol::Udp, 8080, 80)
        .with_port(Protocol::Tcp, 8081, 81);
    cluster.update_all(|state| state.set_service("web", service.clone()));
    let server = cluster.add_workload(1, 11, &[0], Some("web"));
    serve(&server, "server");
    serve_echo(&server);

    for offloads in ["on", "off"] {
        set_offloads(&cluster, offloads);
        for addr in ["192.0.2.10", "fd99::10"] {
            expect_tunnelled(&cluster, &cluster.client, addr, 8080);
            echo_block(&cluster.client, addr, 8081);
        }
    }
}

#[test(ordinary_user)]
fn without_root_it_says_why_and_traffic_flows() {
    use_fast_path();
    let pair = Pair::on(Cluster::new(2));
    assert_eq!(
        pair.status(0).obstacle,
        Some(FastPathObstacle::NotPermitted)
    );
    pair.expect_answer();
}

/// A client at 10.0.1.10 on host 0, and a server at 10.0.1.11 on host 1.
struct Pair {
    cluster: Cluster,
    client: Arc<NetNs>,
    server: Arc<NetNs>,
}

impl Pair {
    /// Returns once their traffic takes the fast path.
    fn new() -> Self {
        use_fast_path();
        let pair = Self::on(Cluster::new(2));
        pair.expect_fast();
        pair
    }

    fn on(cluster: Cluster) -> Self {
        cluster.add_dual_stack_network(1, Kind::Kernel);
        let client = cluster.add_dual_stack_workload(0, 10, &[1]);
        let server = cluster.add_dual_stack_workload(1, 11, &[1]);
        serve(&server, "server");
        Self {
            cluster,
            client,
            server,
        }
    }

    fn status(&self, host: usize) -> FastPathStatus {
        self.cluster.planes[host].fast_path()
    }

    #[track_caller]
    fn shell(&self, host: usize, script: &str) -> String {
        shell(self.cluster.hosts[host].netns(), script)
    }

    fn ask(&self) -> Option<String> {
        ask_udp(&udp_socket(&self.client, ip("10.0.1.11"), 80))
    }

    #[track_caller]
    fn expect_answer(&self) {
        expect("server 10.0.1.10", || self.ask());
    }

    #[track_caller]
    fn expect_fast(&self) {
        expect_tunnelled(&self.cluster, &self.client, "10.0.1.11", 80);
    }

    /// Asserts that traffic flows, but not through the fast path of host 0.
    #[track_caller]
    fn expect_ordinary(&self) {
        self.expect_answer();
        let before = self.status(0).sent_packets;
        for _ in 0..ROUND_TRIPS {
            self.expect_answer();
        }
        assert_eq!(self.status(0).sent_packets, before);
    }

    #[track_caller]
    fn expect_status(&self, text: &str) {
        wait_until(text, TIMEOUT, || self.status(0).to_string().contains(text));
    }
}

/// Waits until both hosts send and receive through the fast path.
#[track_caller]
fn expect_tunnelled(cluster: &Cluster, client: &NetNs, addr: &str, port: u16) {
    expect_carried(client, addr, port, || {
        let statuses = cluster.planes.iter().map(|plane| plane.fast_path());
        statuses
            .flat_map(|status| [status.sent_packets, status.received_packets])
            .collect()
    });
}

/// Waits for a burst of requests that is answered completely, and mostly shows in every counter.
#[track_caller]
fn expect_carried(client: &NetNs, addr: &str, port: u16, counters: impl Fn() -> Vec<u64>) {
    let socket = udp_socket(client, ip(addr), port);
    wait_until(&format!("the fast path to {addr}"), TIMEOUT, || {
        let before = counters();
        let is_answered = (0..ROUND_TRIPS).all(|_| ask_udp(&socket).is_some());
        let mut pairs = before.into_iter().zip(counters());
        is_answered && pairs.all(|(before, after)| after > before + ROUND_TRIPS / 2)
    });
}

/// Without offloads, the uplinks segment packets, complete their checksums and need GRO, like real ones.
fn set_offloads(cluster: &Cluster, value: &str) {
    for host in &cluster.hosts {
        shell(
            host.netns(),
            &format!("ethtool -K eth1 tx {value} rx {value} gro on"),
        );
    }
    let ports = "ip -o link show type veth | awk -F '[ @]' '{ print $2 }'";
    shell(
        cluster.lab.switch(),
        &format!("for port in $({ports}); do ethtool -K $port tx {value}; done"),
    );
}

const ROUND_TRIPS: u64 = 20;
