//! The host's ends of a workload's links, by which an operator counts and shapes its traffic.

use std::time::Duration;

use overlay_dataplane::{LinkName, NetNs};
use test_harness::wait_until;

use crate::{
    cluster::{Cluster, Kind, use_fast_path},
    programs::{BLOCK_LEN, ask, echo_block, expect, ip, serve, serve_echo, shell},
};

#[test(root, programs("ip"))]
fn their_counters_include_what_the_fast_path_carries() {
    use_fast_path();
    let cluster = Cluster::new(2);
    cluster.add_network(1, |_| {});
    let client = cluster.add_workload(0, 11, &[1], None);
    serve_echo(&cluster.add_workload(0, 12, &[1], None));
    serve_echo(&cluster.add_workload(1, 13, &[1], None));
    serve_echo(&cluster.client);
    cluster.wait_for_fast_path();

    let settings = cluster.planes[0].settings("w11").unwrap();
    let [overlay, gateway] = [settings.host_link, settings.host_gateway_link].map(Option::unwrap);
    for (link, server) in [
        (&overlay, "10.0.1.12"),
        (&overlay, "10.0.1.13"),
        (&gateway, "192.0.2.99"),
    ] {
        let before = counted_bytes(cluster.hosts[0].netns(), link);
        echo_block(&client, server, 81);

        let after = counted_bytes(cluster.hosts[0].netns(), link);
        for (before, after) in before.into_iter().zip(after) {
            assert!(after - before > BLOCK_LEN, "{server}: {before} to {after}");
        }
    }
    cluster.assert_fast_path_was_used();
}

#[test(root, programs("ip", "tc"))]
fn qdiscs_and_filters_see_the_traffic_and_survive_updates_and_restarts() {
    use_fast_path();
    let mut cluster = Cluster::new(1);
    cluster.add_network(1, |network| Kind::Encrypted.configure(network));
    let client = cluster.add_workload(0, 11, &[1], None);
    serve_echo(&cluster.add_workload(0, 12, &[1], None));
    serve_echo(&cluster.client);

    let settings = cluster.planes[0].settings("w11").unwrap();
    let links = [settings.host_link, settings.host_gateway_link].map(Option::unwrap);
    for link in &links {
        let script = format!(
            "tc qdisc add dev {link} root tbf rate 10gbit burst 1m latency 1s
             tc qdisc add dev {link} ingress
             tc filter add dev {link} ingress bpf bytecode '1,6 0 0 0'"
        );
        shell(cluster.hosts[0].netns(), &script);
    }

    cluster.add_workload(0, 13, &[1], None);
    cluster.restart_plane(0);
    wait_until("the link is excluded", Duration::from_secs(20), || {
        cluster.planes[0].fast_path().excluded_links > 0
    });

    let host = cluster.hosts[0].netns();
    for (link, server) in links.iter().zip(["10.0.1.12", "192.0.2.99"]) {
        echo_block(&client, server, 81);

        let qdisc = shell(host, &format!("tc -json -s qdisc show dev {link} root"));
        let qdisc: serde_json::Value = serde_json::from_str(&qdisc).unwrap();
        assert!(qdisc[0]["bytes"].as_u64().unwrap() > BLOCK_LEN, "{qdisc}");

        let filters = shell(host, &format!("tc filter show dev {link} ingress"));
        assert!(filters.contains("bytecode"), "{filters}");
    }
}

#[test(namespaces)]
fn the_host_sees_the_gateway_address_as_the_source_of_a_connection() {
    let cluster = Cluster::new(1);
    cluster.add_network(1, |_| {});
    let client = cluster.add_workload(0, 11, &[1], None);
    serve(cluster.hosts[0].netns(), "host");

    let settings = cluster.planes[0].settings("w11").unwrap();
    let expected = format!("host {}", settings.gateway_addresses[0]);
    expect(&expected, || ask(&client, ip("192.0.2.10"), 80));
}

fn counted_bytes(host: &NetNs, link: &LinkName) -> [u64; 2] {
    let links = shell(host, &format!("ip -json -stats link show {link}"));
    let links: serde_json::Value = serde_json::from_str(&links).unwrap();
    ["tx", "rx"].map(|direction| links[0]["stats64"][direction]["bytes"].as_u64().unwrap())
}
