//! Network cards that corrupt packets, merge them into lists, or are shared with others.

use std::thread;

use nix::unistd;
use overlay_core::offload::Offload;
use overlay_dataplane::{Cause, FastPath, MacAddr};
use overlay_linux::proc_net::DropCounters;
use test_harness::wait_until;

use super::{
    LEASE, Pair, TIMEOUT,
    obstacles::{add_rule_in_switch, counted_in_switch},
};
use crate::{
    cluster::block_on,
    isolation::{
        offloads::open,
        packets::{Frame, Shape, tunnelled},
    },
    programs::{echo_block, ip, serve_echo, udp_socket},
};

#[test(slow, root, programs("ip", "nft"))]
fn wrong_checksums_suspend_it_on_both_hosts_so_that_the_loss_is_reported() {
    use FastPath::{Off, On};

    let pairs = [[On, On], [On, Off], [Off, On]].map(|settings| {
        let mut pair = Pair::new();
        for (host, setting) in settings.into_iter().enumerate() {
            pair.cluster
                .restart_plane_with(host, |config| config.fast_path = setting);
        }

        // This is a byte of the payload. Only the workload's datagrams have that length.
        add_rule_in_switch(&pair, "udp length 1058 @th,800,8 set 1");
        (udp_socket(&pair.client, ip("10.0.1.11"), 80), pair)
    });

    wait_until("each loss is reported", TIMEOUT * 3, || {
        for (socket, _) in &pairs {
            // The first datagram is intact, and renews the receiver's lease.
            for len in [1].into_iter().chain([1000; 20]) {
                socket.send(&vec![0; len]).unwrap();
            }
        }
        pairs.iter().all(|(_, pair)| {
            let findings = pair.cluster.planes[0].findings();
            findings
                .iter()
                .any(|finding| finding.cause == Cause::LossyTunnel)
        })
    });

    for (_, pair) in &pairs {
        assert_eq!([0, 1].map(|host| pair.status(host).peers), [0, 0]);
    }
    assert!(pairs[0].1.status(1).to_string().contains("wrong checksums"));
}

/// Between VMs, the packet that renews the sender's lease has an unfinished checksum, which the programs cannot verify.
#[test(root, programs("nft"))]
fn a_packet_with_an_unverified_checksum_is_not_overtaken() {
    expect_no_overtaking("@th,48,16 set 1");
}

#[test(root, programs("nft"))]
fn a_packet_with_a_congestion_mark_is_not_overtaken() {
    expect_no_overtaking("ip ecn set ce");
}

/// Sends pairs of datagrams. The switch applies the nftables `statement` to the outer headers of the first one, which
/// leaves it to the kernel, so the second has to follow it on the ordinary path.
fn expect_no_overtaking(statement: &str) {
    let pair = Pair::new();
    add_rule_in_switch(&pair, &format!("udp length 1058 {statement}"));
    pair.shell(
        1,
        "nft 'table inet test { chain input { type filter hook input priority 0; udp length 558 counter; }; }'",
    );
    pair.expect_fast();

    let socket = udp_socket(&pair.client, ip("10.0.1.11"), 80);
    for _ in 0..100 {
        socket.send(&[0; 1000]).unwrap();
        socket.send(&[0; 500]).unwrap();
    }

    wait_until("the successors take the ordinary path", TIMEOUT, || {
        let count = pair.shell(1, "nft list table inet test | grep -o 'packets [0-9]*'");
        count["packets".len()..].trim().parse::<u32>().unwrap() > 50
    });
}

#[test(root, programs("ethtool"))]
fn segments_that_gro_has_chained_keep_their_verified_checksums() {
    let pair = Pair::new();
    pair.shell(1, "ethtool -K eth1 gro on rx-gro-list on");
    pair.expect_fast();

    serve_echo(&pair.server);
    for _ in 0..5 {
        echo_block(&pair.client, "10.0.1.11", 81);
    }
    let counters = pair.server.run(DropCounters::read).unwrap();
    assert_eq!(counters.count("TcpInCsumErrors"), 0);
}

#[test(root, programs("ip", "nft"))]
fn a_macvlan_of_the_uplink_cannot_set_the_next_hop() {
    let pair = Pair::new();
    block_on(pair.cluster.planes[0].stop());
    pair.shell(
        0,
        "ip link add guest up link eth1 arp off type macvlan mode bridge",
    );
    add_rule_in_switch(
        &pair,
        "ether daddr ff:ff:ff:ff:ff:ff udp dport 4789 @th,96,24 4097 counter",
    );

    let guest = open(pair.cluster.hosts[0].netns(), "guest");
    let outer = Frame {
        shape: Shape::Udp,
        from_mac: MacAddr::new([2; 6]),
        to_mac: MacAddr::BROADCAST,
        from: (pair.cluster.addr(0), 50_000).into(),
        to: (pair.cluster.addr(1), 4789).into(),
    };
    let traffic = tunnelled(4096, outer.from_mac, outer.to, &[0; 1000]);
    let probe = vec![1; 100];

    for payload in [traffic, probe] {
        thread::sleep(LEASE);
        let frame = outer.build(&payload, 0).concat();
        unistd::write(&guest, &[&Offload::NONE.to_bytes()[..], &frame].concat()).unwrap();
        pair.expect_answer();
    }

    assert_eq!(counted_in_switch(&pair), 0);
}
