//! Lists what a data plane has created, damages each item in turn, and waits for the repair.

mod sysctls;

use std::{
    collections::BTreeSet,
    fs,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use overlay_dataplane::{NetNs, Network, Protocol, Service, Vni};
use test_harness::scaled;

use self::sysctls::Sysctls;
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

    // These only follow from forwarding, or have no effect while it is on.
    let is_foreign = |item: &str| {
        is_unused_forwarding(item, &["/guest/", "/eth0/", "ipv4/conf/eth1/"])
            || contains_any(item, &["accept_ra", "accept_redirects", "disable_ipv6"])
    };
    damage_each(&router, is_foreign, || assert_connected(&cluster, &client));
}

fn damage_host_and_workload(kind: Kind) {
    let (cluster, client) = cluster_with_client(kind);
    let server = cluster.add_workload(0, 11, &[0, 1], Some("web"));
    serve(&server, "web");

    let check = || assert_connected(&cluster, &client);
    damage_each(cluster.hosts[0].netns(), is_of_host, check);
    damage_each(&server, is_left_to_workload, check);
}

/// Host 0 checks its kernel often, and host 1 has a client of the service `web`.
fn cluster_with_client(kind: Kind) -> (Cluster, Arc<NetNs>) {
    let mut cluster = Cluster::new(2);
    cluster.restart_plane_with(0, |config| config.check_interval = CHECK_INTERVAL);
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

/// The host's own devices and defaults, and what the kernel adds to ours without our relying on it.
fn is_of_host(item: &str) -> bool {
    let has_addresses = contains_any(item, &[" swarm-gateway ", " swarm-ingress "]);

    contains_any(
        item,
        &[
            " eth1",
            " lo ",
            "accept_ra # from 2",
            "::/64 dev swarm-gateway",
        ],
    ) || (item.contains("ff00::/8") && !has_addresses)
        || is_unused_forwarding(
            item,
            &["ipv4/conf/swarm-gateway/", "ipv4/conf/swarm-ingress/"],
        )
}

/// A workload may change its ordinary routes and its sysctls, and lower its MTU.
fn is_left_to_workload(item: &str) -> bool {
    (item.contains(" route ") && !item.contains(" table "))
        || item.starts_with("echo ")
        || contains_any(item, &["ff00::/9", " mtu 1200"])
}

/// The kernel copies `forwarding` to every device, but it only matters where routed packets arrive.
fn is_unused_forwarding(item: &str, routing_devices: &[&str]) -> bool {
    item.contains("/forwarding") && !item.contains("/all/") && !contains_any(item, routing_devices)
}

fn contains_any(item: &str, parts: &[&str]) -> bool {
    parts.iter().any(|part| item.contains(part))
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
    let sysctls = Sysctls::changed_in(netns);
    let intact = inventory(netns, &sysctls, &SECTIONS);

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
        wait_for_repair(netns, &sysctls, &intact, item);
        check_traffic();
        damaged += 1;
    }

    wait_for_repair(netns, &sysctls, &intact, "everything");
    assert!(damaged > 30, "{intact:#?}");
    for kind in ["echo ", " elements", " delete local "] {
        assert!(intact.iter().any(|item| item.contains(kind)), "{kind}");
    }
}

fn wait_for_repair(netns: &NetNs, sysctls: &Sysctls, intact: &BTreeSet<String>, damage: &str) {
    // Listing takes most of the time, so leave out what this damage and its repair cannot affect.
    let sections = match section_of(damage) {
        "links" => &SECTIONS[..],
        _ if damage.contains(" table local") => &SECTIONS,
        section => &[section],
    };
    let mut intact = intact.clone();
    intact.retain(|item| sections.contains(&section_of(item)));

    let deadline = Instant::now() + scaled(Duration::from_secs(30));
    loop {
        thread::sleep(POLL_INTERVAL);
        let present = inventory(netns, sysctls, sections);
        let differences: Vec<_> = present.symmetric_difference(&intact).collect();
        if differences.is_empty() {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "after {damage}: {differences:#?}"
        );
    }
}

fn section_of(item: &str) -> &'static str {
    match item {
        _ if item.starts_with("echo") => "sysctls",
        _ if item.starts_with("nft") => "firewall",
        _ if item.starts_with("ip -") => "routes",
        _ => "links",
    }
}

fn inventory(netns: &NetNs, sysctls: &Sysctls, sections: &[&str]) -> BTreeSet<String> {
    let mut items = BTreeSet::new();
    for section in sections {
        if *section == "sysctls" {
            items.extend(sysctls.inventory(netns));
        } else {
            let script = format!("{}\n{section}", include_str!("inventory.sh"));
            items.extend(shell(netns, &script).lines().map(str::to_owned));
        }
    }
    items
}

/// All but the last are functions in `inventory.sh`.
const SECTIONS: [&str; 4] = ["links", "routes", "firewall", "sysctls"];
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
const POLL_INTERVAL: Duration = Duration::from_millis(150);
