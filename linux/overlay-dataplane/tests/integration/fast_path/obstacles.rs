//! The fast path gives way to whatever the administrator has set up.

use std::thread;

use test_harness::wait_until;

use super::{LEASE, Pair, TIMEOUT};
use crate::{
    cluster::block_on,
    programs::{ip, shell, udp_socket},
};

const IPSEC_OUT: &str = "ip xfrm policy add dst 192.0.2.11 dir out tmpl proto esp mode transport";
const IPSEC_IN: &str = "ip xfrm policy add src 192.0.2.11 dir in tmpl proto esp mode transport";
const NO_IPSEC: &str = "ip xfrm policy flush";
const NO_FIREWALL: &str = "nft delete table inet admin";
const SHAPER: &str = "root tbf rate 1gbit burst 1m latency 1s";
/// A classic BPF program that matches everything.
const MATCH_ALL: &str = "bpf bytecode '1,6 0 0 4294967295'";

#[test(slow, root, programs("ip", "nft"))]
fn blocks_take_effect_while_no_data_plane_runs() {
    let pair = stopped_pair();
    for (block, undo) in [
        (IPSEC_OUT, NO_IPSEC),
        (IPSEC_IN, NO_IPSEC),
        (&firewall("output", "udp dport 4789 drop"), NO_FIREWALL),
        (&firewall("input", "udp dport 4789 drop"), NO_FIREWALL),
        ("ip rule add dport 4789 prohibit", "ip rule del dport 4789"),
    ] {
        pair.shell(0, block);
        thread::sleep(LEASE);

        // The second request would use any lease that the first has been granted by mistake.
        udp_socket(&pair.client, ip("10.0.1.11"), 80)
            .send(b"?")
            .unwrap();
        assert_eq!(pair.ask(), None, "{block}");

        pair.shell(0, undo);
        pair.expect_fast();
    }
}

#[test(root, programs("ip", "nft"))]
fn it_follows_next_hops_and_mtus_while_no_data_plane_runs() {
    let pair = stopped_pair();
    pair.shell(1, "ip link set eth1 address 02:00:00:00:00:11");
    pair.shell(0, "ip neighbour flush dev eth1");
    pair.expect_fast();

    // From now on, packets only arrive through a router, and only if they are small.
    let router = "cd /proc/sys/net/ipv4; echo 1 > ip_forward; echo 0 | tee conf/*/send_redirects";
    shell(&pair.cluster.client, router);
    drop_in_switch(&pair, "ether daddr 02:00:00:00:00:11 ip ttl 64");
    drop_in_switch(&pair, "ip length > 1000");
    pair.shell(0, "ip route add 192.0.2.11 via 192.0.2.99 mtu 1000");
    pair.expect_fast();

    let socket = udp_socket(&pair.client, ip("10.0.1.11"), 80);
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    for len in [1, 1400].repeat(10) {
        socket.send(&vec![0; len]).unwrap();
        socket.recv(&mut [0; 64]).unwrap();
    }
}

#[test(slow, root, programs("ip", "nft", "tc", "iptables-nft"))]
fn each_obstacle_is_named_and_traffic_takes_the_ordinary_path() {
    let pair = Pair::new();
    let veth = pair.shell(0, "ip -o link | grep -o 've\\.[0-9a-f.]*'");
    let veth = veth.trim();
    shell(
        &pair.cluster.client,
        "echo 1 > /proc/sys/net/ipv4/ip_forward",
    );

    let obstacles: [(&str, &str, &str); 11] = [
        (
            &IPSEC_OUT.replace(".11", ".77"),
            NO_IPSEC,
            "inactive: the host has IPsec",
        ),
        (
            &firewall("input", "udp dport 4789 meta length 777 drop"),
            NO_FIREWALL,
            "bypass rule 1",
        ),
        (
            "iptables-nft -A OUTPUT -p udp --sport 49200 -j DROP",
            "iptables-nft -F",
            "chain OUTPUT",
        ),
        (
            &firewall("ingress device eth1", "counter"),
            NO_FIREWALL,
            "inet admin on eth1",
        ),
        (
            &firewall("output", "ip dscp set cs1"),
            NO_FIREWALL,
            "mark or divert",
        ),
        (
            "ip route add default via 192.0.2.99 table 7; ip rule add sport 49152-49200 table 7",
            "ip rule del table 7",
            "single next hop",
        ),
        (
            "ip rule add pref 7 sport 49153 blackhole",
            "ip rule del pref 7",
            "single next hop",
        ),
        (
            "ip route add 192.0.2.11 nexthop dev eth1 weight 200 nexthop via 192.0.2.11",
            "ip route del 192.0.2.11",
            "single next hop",
        ),
        (
            &format!("tc qdisc add dev {veth} {SHAPER}"),
            &format!("tc qdisc del dev {veth} root"),
            "filters or shapes",
        ),
        (
            &format!(
                "tc qdisc replace dev ov001001 clsact; tc filter add dev ov001001 egress prio 1 {MATCH_ALL}"
            ),
            "tc filter del dev ov001001 egress",
            "filters or shapes",
        ),
        (
            "ip link add br0 up type bridge; ip link set eth1 master br0; \
             ip addr del 192.0.2.10/24 dev eth1; ip addr add 192.0.2.10/24 dev br0",
            "ip link del br0; ip addr add 192.0.2.10/24 dev eth1",
            "plain Ethernet",
        ),
    ];
    for (add, undo, text) in obstacles {
        pair.shell(0, add);
        pair.expect_status(text);
        pair.expect_ordinary();

        pair.shell(0, undo);
        pair.expect_fast();
    }
}

#[test(slow, root, programs("nft", "iptables-nft", "iptables-legacy"))]
fn a_rule_that_marks_or_changes_only_some_tunnel_packets_is_an_obstacle() {
    let pair = Pair::new();
    let mut rules = Vec::new();
    for statements in [
        "@th,96,24 5000 meta mark set 7",
        "@th,96,24 5000 ip dscp set cs1",
        "meta mark set udp length map { 777 : 7 }",
        "meta length 777 meta priority set 7",
        "meta mark set ip length map { 777 : 7 }",
        "ip daddr . ip length { 192.0.2.11 . 777 } meta mark set 7",
    ] {
        let table = firewall("output", &format!("udp dport 4789 {statements}"));
        rules.push((table.replace("filter", "route"), NO_FIREWALL.to_owned()));
    }
    for tool in ["iptables-nft -t mangle", "iptables-legacy -t mangle"] {
        let add = format!("{tool} -A OUTPUT -p udp --sport 49200 -j MARK --set-mark 7");
        rules.push((add, format!("{tool} -F")));
    }

    for (add, undo) in rules {
        pair.shell(0, &add);
        wait_until(&add, TIMEOUT, || {
            pair.status(0).to_string().contains("bypass rule 1")
        });
        pair.expect_ordinary();

        pair.shell(0, &undo);
        pair.expect_fast();
    }
}

#[test(slow, root, programs("nft", "tc"))]
fn it_coexists_with_a_firewall_a_shaper_and_filters_on_the_uplink() {
    let mut pair = Pair::new();
    let rules = "meta length 777 counter log; tcp flags syn meta mark set 7; \
                 ct state invalid drop; icmp type echo-request limit rate 5/second accept; \
                 udp sport 67 accept; udp dport 4789 accept; limit rate 1/second reject; drop";
    pair.shell(0, &firewall("input", rules));
    pair.shell(0, &format!("tc qdisc add dev eth1 {SHAPER}"));
    pair.shell(0, "tc qdisc replace dev eth1 clsact");
    let mirror = format!("{MATCH_ALL} action mirred egress mirror dev lo continue");
    pair.shell(0, &format!("tc filter add dev eth1 ingress {mirror}"));
    pair.cluster.restart_plane(0);
    pair.expect_fast();

    // Both see the packets of the fast path.
    let packets = || {
        ["qdisc show dev eth1 root", "filter show dev eth1 ingress"].map(|object| {
            let count = format!("tc -s {object} | awk '/Sent/ {{ print $4; exit }}'");
            pair.shell(0, &count).trim().parse::<u64>().unwrap()
        })
    };
    let before = packets();
    for _ in 0..200 {
        pair.expect_answer();
    }
    for (before, after) in before.into_iter().zip(packets()) {
        assert!(after >= before + 200, "{before}, {after}");
    }

    super::lifecycle::leave(&pair);
    let filters = pair.shell(0, "tc filter show dev eth1 ingress");
    assert!(
        filters.contains("mirred") && !filters.contains("swarm"),
        "{filters}"
    );
}

#[test(slow, root, programs("nft"))]
fn a_network_that_drops_only_its_packets_makes_traffic_fall_back() {
    let pair = Pair::new();
    drop_in_switch(&pair, "udp checksum 0");
    pair.expect_status("its probes are lost");
    wait_until("the peer falls back", TIMEOUT, || pair.status(1).peers == 0);
    pair.expect_ordinary();

    shell(pair.cluster.lab.switch(), "nft delete table netdev faults");
    pair.expect_fast();

    // The probes are too small for this fault.
    drop_in_switch(&pair, "udp checksum 0 ip length > 1000");
    let socket = udp_socket(&pair.client, ip("10.0.1.11"), 80);
    wait_until("the loss is noticed", TIMEOUT * 3, || {
        for _ in 0..10 {
            socket.send(&[0; 1200]).unwrap();
        }
        pair.status(0).to_string().contains("lost traffic")
    });
    pair.expect_ordinary();
}

fn stopped_pair() -> Pair {
    let pair = Pair::new();
    for plane in &pair.cluster.planes {
        block_on(plane.stop());
    }
    thread::sleep(LEASE);
    pair.expect_fast();
    pair
}

fn firewall(hook: &str, rules: &str) -> String {
    format!(
        "nft 'table inet admin {{ chain rules {{ type filter hook {hook} priority 0; {rules}; }}; }}'"
    )
}

fn drop_in_switch(pair: &Pair, packets: &str) {
    add_rule_in_switch(pair, &format!("{packets} drop"));
}

pub(super) fn add_rule_in_switch(pair: &Pair, rule: &str) {
    let script = format!(
        "for port in $(ip -o link show type veth | awk -F '[ @]' '{{ print $2 }}'); do nft \"table netdev faults {{ \
         chain from-$port {{ type filter hook ingress device $port priority 0; {rule}; }}; }}\"; done"
    );
    shell(pair.cluster.lab.switch(), &script);
}

/// The packets that the rules of [`add_rule_in_switch`] have counted.
pub(super) fn counted_in_switch(pair: &Pair) -> u64 {
    let sum = "nft list table netdev faults | grep -o 'packets [0-9]*' | awk '{ n += $2 } END { print n }'";
    shell(pair.cluster.lab.switch(), sum)
        .trim()
        .parse()
        .unwrap()
}
