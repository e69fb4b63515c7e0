//! Tunnels that lose only part of their traffic, and the evidence that findings give for a cause.

use std::{process::Command, time::Duration};

use overlay_dataplane::{
    Cause, Traffic,
    health::{LossPattern, TunnelProbe},
};
use test_harness::{wait_for, wait_until};

use crate::cluster::{Cluster, Kind, block_on};

const TIMEOUT: Duration = Duration::from_secs(90);

#[test(namespaces)]
fn samples_pass_every_kind_of_network_and_reach_no_workload() {
    for cluster in [Cluster::new(2), Cluster::with_ipv6_underlay(2)] {
        for (network, kind) in (1..).zip(Kind::ALL) {
            cluster.add_dual_stack_network(network, kind);
        }
        let _client = cluster.add_dual_stack_workload(0, 10, &[1, 2, 3]);
        let server = cluster.add_dual_stack_workload(1, 11, &[1, 2, 3]);

        for network in ["1", "2", "3"] {
            let result = probe(&cluster, network);
            assert!(
                result.sent >= 100 && result.lost == 0,
                "network {network}: {result}"
            );
        }
        assert_eq!(
            block_on(cluster.planes[0].probe_tunnel("1", "missing")),
            None
        );

        // A survey has about 90 kB. The allowance is for the multicast of new IPv6 interfaces.
        let traffic = server.run(Traffic::read).unwrap().unwrap();
        assert!(traffic.received_bytes < 10_000, "{traffic:?}");
    }
}

#[test(namespaces, programs("nft"))]
fn a_probe_says_what_the_lost_packets_have_in_common() {
    let cluster = Cluster::new(2);
    cluster.add_network(1, |_| {});
    let _workloads = [0, 1].map(|host| cluster.add_workload(host.into(), 10 + host, &[1], None));

    // The offsets are those of the VNI, and of the protocol and destination in the inner IP header.
    for (rule, pattern) in [
        ("@th,96,24 4096 drop", None),
        ("@th,96,24 4097 drop", Some(LossPattern::All)),
        ("@th,368,32 0x0a00010b drop", Some(LossPattern::All)),
        ("@th,312,8 6 drop", Some(LossPattern::Tcp)),
        ("@th,312,8 17 drop", Some(LossPattern::Udp)),
        ("ip length 1500 drop", Some(LossPattern::FullSize)),
        ("udp sport & 7 == 3 drop", Some(LossPattern::Flows)),
        ("numgen inc mod 5 0 drop", Some(LossPattern::Scattered)),
    ] {
        tamper(&cluster, 1, rule);
        let result = probe(&cluster, "1");
        assert_eq!(result.pattern, pattern, "{rule}: {result}");
        assert!(
            result.advice("eth1").starts_with("The cause is unknown"),
            "{rule}"
        );
    }
}

#[test(namespaces, programs("nft", "ip", "ethtool"))]
fn a_cause_is_stated_only_if_a_kernel_confirms_it() {
    // Each fault has a cluster of its own, so that they are all detected at the same time.
    let [dropped, corrupt, unrouted, diverted, filtered] = [2; 5].map(Cluster::new);
    let vpn = "ip link add vpn up type veth peer name far; ip link set far up";

    tamper(&dropped, 1, "@th,312,8 6 drop");
    shell(&corrupt, 0, "ethtool -K eth1 tx off");
    tamper(&corrupt, 1, "udp checksum set 0x1234");
    shell(
        &unrouted,
        0,
        "ip rule add ipproto udp sport 49152-49279 blackhole",
    );
    shell(
        &diverted,
        0,
        &format!(
            "{vpn}; ip route add default dev vpn table 77; ip rule add ipproto udp dport 4789 table 77"
        ),
    );
    shell(
        &filtered,
        0,
        &format!(
            "{vpn}; ip route add 192.0.2.11 dev vpn; echo 1 | tee /proc/sys/net/ipv4/conf/*/rp_filter"
        ),
    );

    for (cluster, kind, text, is_proven) in [
        (
            &dropped,
            Cause::LossyTunnel,
            "all of them with TCP inside",
            false,
        ),
        (&corrupt, Cause::LossyTunnel, "bad UDP checksum", true),
        (&unrouted, Cause::LossyTunnel, "no usable route", true),
        (
            &diverted,
            Cause::BlockedTunnel,
            "vpn rather than eth1 (a routing rule selects table 77)",
            false,
        ),
        (&filtered, Cause::BlockedTunnel, "reverse path filter", true),
    ] {
        let finding = wait_for(text, TIMEOUT, || {
            cluster.planes[0]
                .findings()
                .into_iter()
                .find(|it| it.cause == kind)
        });
        assert!(finding.to_string().contains(text), "{finding}");
        assert_eq!(
            finding.remedy.contains("cause is unknown"),
            !is_proven,
            "{finding}"
        );
    }
    assert_eq!(dropped.planes[1].findings(), []);

    tamper(&dropped, 1, "accept");
    wait_until("the finding clears", TIMEOUT, || {
        dropped.planes[0].findings().is_empty()
    });
}

/// Tests the tunnel from host 0 to host 1.
fn probe(cluster: &Cluster, network: &str) -> TunnelProbe {
    block_on(cluster.planes[0].probe_tunnel("1", network)).expect("a report")
}

/// Applies a rule to the real VXLAN packets that arrive at a host, before its IP stack sees them.
fn tamper(cluster: &Cluster, host: usize, rule: &str) {
    let script = format!(
        "nft 'add table netdev fault; flush table netdev fault
        add chain netdev fault wire {{ type filter hook ingress device eth1 priority 0; }}
        add rule netdev fault wire udp dport 4789 @th,64,8 8 {rule}'"
    );
    shell(cluster, host, &script);
}

fn shell(cluster: &Cluster, host: usize, script: &str) {
    let output = cluster.hosts[host].run(|| Command::new("sh").args(["-ec", script]).output());
    let output = output.unwrap().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
}
