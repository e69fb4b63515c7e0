//! A workload with `NET_ADMIN` fills its own namespace. It stays connected, and costs its host little.

use std::{fs, net::UdpSocket, sync::Arc, time::Duration};

use overlay_dataplane::{
    Config, FailedObject, Interface, LinkName, NetNs, Protocol, Report, Service, Workload,
};
use overlay_linux::link::Netlink;
use test_harness::wait_until;

use super::peak_memory;
use crate::{
    cluster::{Cluster, block_on},
    programs::{add_neighbour, ask, ask_udp, expect, ip, serve, shell, udp_socket},
};

#[test(slow, namespaces, programs("ip", "awk"))]
fn a_router_with_a_full_table_is_treated_like_any_other_workload() {
    // Its default routes lead through a network of its own, and a lookup finds neither.
    let netns = Arc::new(NetNs::create().unwrap());
    let _uplink = add_neighbour(&netns, "up0");
    shell(
        &netns,
        "ip route add default dev up0; ip route add 203.0.113.0/24 dev up0
         ip -6 route add default dev up0; ip -6 route add 2000::/3 dev up0",
    );
    let mut host = Host::with_namespace(netns);
    let defaults = "ip route show default; ip -6 route show default; ip route show 224.0.0.0/4";
    let before = shell(&host.crowded, defaults);

    // The kernel lists the table 7 before the main one, and the IPv6 default route last.
    host.fill(200_000, "route add 100.%d.%d.%d dev eth0 table 7");
    host.fill(50_000, "route add fd77::%d:%d:%d dev eth1");
    assert_eq!(host.survives().check(), Ok(()));
    assert_eq!(shell(&host.crowded, defaults), before);

    // Our routes are still repaired, and it can join another network.
    shell(&host.crowded, "ip route flush table 0x5b00000b");
    wait_until("the route for replies is back", TIMEOUT, || {
        !shell(&host.crowded, "ip route show table 0x5b00000b").is_empty()
    });
    host.cluster.add_network(2, |_| {});
    host.join(2).unwrap();
    assert_eq!(host.cluster.sync(0).check(), Ok(()));
}

#[test(slow, namespaces, programs("ip", "awk"))]
fn many_neighbours_and_policy_rules_do_no_harm() {
    let mut host = Host::new();
    host.fill(
        200_000,
        "neigh add 100.%d.%d.%d dev eth0 lladdr 02:00:00:00:00:01",
    );
    host.fill(20_000, "rule add pref 40000 to 100.%d.%d.%d table 7");
    assert_eq!(host.survives().check(), Ok(()));

    // Even all of them would take too little memory to notice, so check that both lists are cut short.
    let netlink = Netlink::open_in(&host.crowded).unwrap();
    let rules = netlink.rules_of_others().unwrap().len();
    assert!((10_000..20_000).contains(&rules), "{rules} rules");

    let eth0 = LinkName::new("eth0").unwrap();
    let mut samples = (1..=20).map(|number| [100, 0, number, 1].into());
    assert!(samples.any(|addr| netlink.neighbour_mac(&eth0, addr).unwrap().is_none()));
}

#[test(slow, namespaces, programs("ip", "awk"))]
fn a_workload_with_too_many_links_or_addresses_is_reported_and_stays_connected() {
    for (count, command, undo) in [
        (
            1500,
            "link add name v%d-%d-%d group 7 type veth",
            "ip link delete group 7",
        ),
        (
            15_000,
            "addr add 100.%d.%d.%d/32 dev lo",
            "ip addr flush dev lo to 100.0.0.0/8",
        ),
        (
            15_000,
            "addr add 100.%d.%d.%d/32 dev eth0",
            "ip addr flush dev eth0 to 100.0.0.0/8",
        ),
    ] {
        let mut host = Host::new();
        host.fill(count, command);

        let report = host.survives();
        let [failure] = &report.failures[..] else {
            panic!("{command}: {:?}", report.failures);
        };
        assert_eq!(failure.object, FailedObject::OtherProgram);
        assert!(failure.reason.contains("workload w11"), "{failure}");
        assert_eq!(report.workload_failure("w11"), None);

        host.cluster.add_network(2, |_| {});
        let refusal = host.join(2).unwrap_err();
        assert!(refusal.contains("more links or addresses"), "{refusal}");

        shell(&host.crowded, undo);
        wait_until("the report is gone", TIMEOUT, || {
            host.cluster.sync(0).check().is_ok()
        });
    }
}

#[test(slow, namespaces, programs("nft", "awk"))]
fn our_tables_are_replaced_if_the_rules_are_too_many_to_read() {
    for (first, count, line) in [
        (
            "add chain ip swarm-vips junk",
            50_000,
            "add chain ip swarm-vips junk%d-%d-%d",
        ),
        (
            "add set ip swarm-vips junk { type ipv4_addr; }",
            200_000,
            "add element ip swarm-vips junk { 100.%d.%d.%d }",
        ),
    ] {
        let mut host = Host::new();
        block_on(host.cluster.planes[0].stop());
        let handle = "nft -at list table ip swarm-vips | sed -n 1p";
        let handle_before = shell(&host.crowded, handle);

        // Without root, a transaction has to fit into an ordinary socket buffer.
        let dir = tempfile::tempdir().unwrap();
        let script = format!(
            "cd {}; nft '{first}'; {} | split -l 1000; for part in *; do nft -f $part; done",
            dir.path().display(),
            lines(count, line),
        );
        shell(&host.crowded, &script);

        assert_eq!(host.survives().check(), Ok(()));
        assert_ne!(shell(&host.crowded, handle), handle_before);
        assert!(!shell(&host.crowded, "nft -t list ruleset").contains("junk"));
    }
}

#[test(namespaces, programs("nft"))]
fn a_port_scan_leaves_a_limited_number_of_counters() {
    let host = Host::new();
    let scanner = host.other.run(|| UdpSocket::bind("0.0.0.0:0"));
    let scanner = scanner.unwrap().unwrap();
    expect("crowded 10.0.1.12", || {
        ask(&host.other, ip("10.0.1.11"), 80)
    });

    for port in 1000..11_000 {
        scanner.send_to(b"?", ("10.0.1.11", port)).unwrap();
    }

    let listed = shell(&host.crowded, "nft list table inet swarm-access");
    let counters = listed.matches("expires").count();
    assert!((4000..=4096).contains(&counters), "{counters}");
    assert!(!host.cluster.planes[0].connections().is_empty());
    expect("crowded 10.0.1.12", || {
        ask(&host.other, ip("10.0.1.11"), 80)
    });
}

/// The workload `w11`, which publishes the port 8080, and its neighbour `w12`.
struct Host {
    cluster: Cluster,
    crowded: Arc<NetNs>,
    other: Arc<NetNs>,
}

impl Host {
    fn new() -> Self {
        Self::with_namespace(Arc::new(NetNs::create().unwrap()))
    }

    fn with_namespace(crowded: Arc<NetNs>) -> Self {
        let mut cluster = Cluster::new(1);
        cluster.restart_plane_with(0, check_often);
        cluster.add_network(1, |_| {});

        let published = Service::new("crowded")
            .with_port(Protocol::Tcp, 8080, 80)
            .with_port(Protocol::Udp, 8080, 80);
        cluster.update_all(|state| state.set_service("crowded", published.clone()));
        cluster.add_workload_in(Arc::clone(&crowded), 0, 11, &[0, 1], Some("crowded"));
        let other = cluster.add_workload(0, 12, &[1], None);
        serve(&crowded, "crowded");

        Self {
            cluster,
            crowded,
            other,
        }
    }

    /// Runs `ip` commands, in each of which `%d` stands for three bytes of its number.
    fn fill(&self, count: usize, command: &str) {
        shell(
            &self.crowded,
            &format!("{} | ip -batch -", lines(count, command)),
        );
    }

    /// Restarts the data plane, which then reads everything, and starts another workload. Returns the report.
    fn survives(&mut self) -> Arc<Report> {
        let links = "ip -o link show eth0; ip -o -4 addr show eth1";
        let links_before = shell(&self.crowded, links);
        fs::write("/proc/self/clear_refs", "5").unwrap();
        let memory_before = peak_memory();

        block_on(self.cluster.planes[0].stop());
        self.cluster.replace_stopped_plane(0, check_often);
        self.cluster.sync(0);

        // The crowded workload learns of a new service, and is reached by everyone.
        let service = Service::new("new").with_vip("1", ip("10.0.1.100"));
        self.cluster
            .update_all(|state| state.set_service("new", service.clone()));
        let new = self.cluster.add_workload(0, 13, &[1], Some("new"));
        serve(&new, "new");
        expect("new 10.0.1.11", || ask(&self.crowded, ip("10.0.1.100"), 80));
        expect("crowded 10.0.1.12", || {
            ask(&self.other, ip("10.0.1.11"), 80)
        });
        expect("crowded 192.0.2.99", || {
            ask(&self.cluster.client, ip("192.0.2.10"), 8080)
        });
        expect("crowded 192.0.2.99", || {
            ask_udp(&udp_socket(&self.cluster.client, ip("192.0.2.10"), 8080))
        });

        let grown = peak_memory().saturating_sub(memory_before);
        assert!(grown < 20, "{grown} MB");
        assert_eq!(shell(&self.crowded, links), links_before);
        self.cluster.sync(0)
    }

    /// Connects the crowded namespace to another network.
    fn join(&self, network: u8) -> Result<(), String> {
        let interface = Interface::new(network.to_string(), [10, 0, network, 11].into());
        let mut workload = Workload::new(Arc::clone(&self.crowded), [interface]);
        let name = LinkName::new("more0").unwrap();
        workload
            .interface_names
            .insert(network.to_string().into(), name);

        let joined = self.cluster.planes[0].update(|state| state.set_workload("second", workload));
        joined.map_err(|error| error.to_string())
    }
}

fn check_often(config: &mut Config) {
    config.check_interval = Duration::from_millis(100);
}

fn lines(count: usize, format: &str) -> String {
    let bytes = "n / 65536, n / 256 % 256, n % 256";
    format!("awk 'BEGIN {{ for (n = 0; n < {count}; n++) printf \"{format}\\n\", {bytes} }}'")
}

const TIMEOUT: Duration = Duration::from_secs(30);
