//! Lists what a data plane has created, damages each item in turn, and waits for the repair.

use std::{
    collections::BTreeSet,
    fs,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use overlay_dataplane::{NetNs, Network, Protocol, Service, Vni};
use test_harness::scaled;

use crate::{
    cluster::{Cluster, Kind},
    programs::{ask, expect, ip, serve, shell},
};

#[test(slow, namespaces, programs("ip", "bridge", "nft"))]
fn everything_of_the_kernel_data_plane_is_repaired() {
    damage_host_and_workload(Kind::Kernel);
}

#[test(slow, namespaces, programs("ip", "bridge", "nft"))]
fn everything_of_the_user_space_data_plane_is_repaired() {
    damage_host_and_workload(Kind::Encrypted);
}

#[test(slow, namespaces, programs("ip", "bridge", "nft"))]
fn everything_in_the_router_of_a_virtual_machine_is_repaired() {
    let (cluster, client) = cluster_with_client(Kind::Kernel);
    let guest = cluster.add_guest(0, 11, 1, Some("web"));
    serve(guest.netns(), "web");

    let mut taps = fs::read_dir(cluster.state_dir(0).join("taps")).unwrap();
    let router = NetNs::open(taps.next().unwrap().unwrap().path().join("netns")).unwrap();

    // The link to the guest inherits its MTU from the TAP device, and the data plane never sets it.
    let is_foreign = |item: &str| is_left_to_workload(item) || item.contains("guest mtu");
    damage_each(&router, is_foreign, || assert_connected(&cluster, &client));
}

fn damage_host_and_workload(kind: Kind) {
    let (cluster, client) = cluster_with_client(kind);
    let server = cluster.add_workload(0, 11, &[0, 1], Some("web"));
    serve(&server, "web");

    let is_of_host = |item: &str| {
        [" eth1", " lo ", "proto kernel"]
            .iter()
            .any(|part| item.contains(part))
    };
    let check = || assert_connected(&cluster, &client);
    damage_each(cluster.hosts[0].netns(), is_of_host, check);
    damage_each(&server, is_left_to_workload, check);
}

/// Host 0 checks its kernel often, and host 1 has a client of the service `web`.
fn cluster_with_client(kind: Kind) -> (Cluster, Arc<NetNs>) {
    let mut cluster = Cluster::new(2);
    cluster.restart_plane_with(0, |config| config.check_interval = POLL_INTERVAL);
    cluster.add_dual_stack_network(1, kind);

    let mut ingress = Network::ingress(Vni::new(4096).unwrap(), "10.0.0.0/24".parse().unwrap());
    kind.configure(&mut ingress);
    let mut web = Service::new("web")
        .with_vip("1", ip("10.0.1.100"))
        .with_port(Protocol::Tcp, 8080, 80);
    web.access.allow_from = Some("client".parse().unwrap());
    cluster.update_all(|state| {
        state.set_network("ingress", ingress.clone()).unwrap();
        state.set_service("web", web.clone());
        state.set_service("client", Service::new("client"));
    });

    let client = cluster.add_workload(1, 12, &[1], Some("client"));
    (cluster, client)
}

/// A workload may change its ordinary routes. Ours are in numbered tables.
fn is_left_to_workload(item: &str) -> bool {
    item.contains(" route ") && (!item.contains(" table ") || item.contains(" table local "))
}

fn assert_connected(cluster: &Cluster, client: &NetNs) {
    expect("web 10.0.1.12", || ask(client, ip("10.0.1.100"), 80));
    for host in [0, 1] {
        expect("web 192.0.2.99", || {
            ask(&cluster.client, cluster.addr(host), 8080)
        });
    }
}

/// Foreign items are not damaged, but they too must come back if they vanish along with one of ours.
fn damage_each(netns: &NetNs, is_foreign: impl Fn(&str) -> bool, check_traffic: impl Fn()) {
    check_traffic();
    let intact = inventory(netns);

    let mut damaged = 0;
    for item in intact.iter().filter(|item| !is_foreign(item)) {
        // Since Linux 6.9, nobody else can change the host's tables.
        let error = shell(netns, &format!("({item}\n) 2>&1 || true"));
        if item.starts_with("nft") && error.contains("not permitted") {
            continue;
        }

        // Renaming takes two steps on older kernels, and the repair may come in between.
        assert!(
            error.is_empty() || error.contains("busy"),
            "{item}: {error}"
        );
        eprintln!("{item}");
        wait_for_repair(netns, &intact, item);
        check_traffic();
        damaged += 1;
    }
    assert!(damaged > 30, "{intact:#?}");
}

fn wait_for_repair(netns: &NetNs, intact: &BTreeSet<String>, damage: &str) {
    let deadline = Instant::now() + scaled(Duration::from_secs(30));
    loop {
        thread::sleep(POLL_INTERVAL);
        let present = inventory(netns);
        let differences: Vec<_> = present.symmetric_difference(intact).collect();
        if differences.is_empty() {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "after {damage}: {differences:#?}"
        );
    }
}

fn inventory(netns: &NetNs) -> BTreeSet<String> {
    shell(netns, include_str!("inventory.sh"))
        .lines()
        .map(str::to_owned)
        .collect()
}

const POLL_INTERVAL: Duration = Duration::from_millis(200);
