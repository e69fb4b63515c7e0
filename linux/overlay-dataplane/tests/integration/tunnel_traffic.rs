//! The bytes that a host sends are counted for each other host.

use std::{io::Write, time::Duration};

use overlay_dataplane::{Host, HostId};

use crate::{
    cluster::{Cluster, Kind},
    programs::{ask, ask_again, connect, expect, ip, serve, shell},
};

#[test(namespaces)]
fn all_kinds_of_networks_are_counted_over_ipv4() {
    send_in_each_network(&Cluster::new(3));
}

#[test(slow, namespaces)]
fn all_kinds_of_networks_are_counted_over_ipv6() {
    send_in_each_network(&Cluster::with_ipv6_underlay(3));
}

#[test(namespaces, programs("nft"))]
fn a_counter_outlives_new_hosts_and_a_comparison_of_all_rules() {
    let cluster = Cluster::new(2);
    send_block(&cluster, 1, Kind::Kernel);

    // After a change of another program, the next pass compares all rules.
    shell(cluster.hosts[0].netns(), "nft add table ip other");
    cluster.planes[0].update(|state| state.set_host("new", Host::new(ip("192.0.2.50"))));
    cluster.sync(0).check().unwrap();

    assert!(sent(&cluster, 0, "1") >= BLOCK_LEN);
    assert!(sent(&cluster, 0, "new") < BLOCK_LEN / 10);

    // So many hosts outgrow the sets of a fixed size.
    cluster.planes[0].update(|state| {
        for number in 0..=u8::MAX {
            state.set_host(
                format!("far-{number}"),
                Host::new([198, 51, 100, number].into()),
            );
        }
    });
    cluster.sync(0).check().unwrap();
    send_block(&cluster, 2, Kind::Kernel);
    assert!(sent(&cluster, 0, "1") >= 2 * BLOCK_LEN);
}

fn send_in_each_network(cluster: &Cluster) {
    for (number, kind) in (1..).zip(Kind::ALL) {
        send_block(cluster, number, kind);

        // The rest is for headers and retransmissions.
        let payload = usize::from(number) * BLOCK_LEN;
        let counted = sent(cluster, 0, "1");
        let expected = payload..payload + BLOCK_LEN * 9 / 10;
        assert!(expected.contains(&counted), "{kind:?}: {counted}");
    }

    assert!(sent(cluster, 1, "0") < BLOCK_LEN);
    assert!(sent(cluster, 0, "2") < BLOCK_LEN / 10);
}

/// Sends a block from host 0 to host 1 in a new network, and waits until it has arrived.
fn send_block(cluster: &Cluster, network: u8, kind: Kind) {
    cluster.add_network(network, |network| kind.configure(network));
    let client = cluster.add_workload(0, network * 10, &[network], None);
    let server = cluster.add_workload(1, network * 10 + 1, &[network], None);
    serve(&server, "server");

    let addr = ip(&format!("10.0.{network}.{network}1"));
    let answer = format!("server 10.0.{network}.{network}0");
    expect(&answer, || ask(&client, addr, 80));

    let mut stream = connect(&client, addr, 80).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(&vec![b'x'; BLOCK_LEN]).unwrap();
    assert_eq!(ask_again(&stream), Some(answer));
}

fn sent(cluster: &Cluster, from: usize, to: &str) -> usize {
    let bytes = cluster.planes[from].sent_bytes().unwrap()[&HostId::from(to)];
    bytes.try_into().unwrap()
}

const BLOCK_LEN: usize = 1_000_000;
const TIMEOUT: Duration = Duration::from_secs(30);
