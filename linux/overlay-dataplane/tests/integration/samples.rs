//! Tunnels that lose only part of their traffic, and the evidence that findings give for a cause.

use std::{
    net::UdpSocket,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use overlay_dataplane::{Cause, Finding, HostId, NetNs, Traffic};
use test_harness::{wait_for, wait_until};

use crate::{
    cluster::{Cluster, Kind},
    programs,
};

const TIMEOUT: Duration = Duration::from_secs(90);
/// Long enough for several surveys.
const OBSERVATION: Duration = Duration::from_secs(8);

#[test(slow, namespaces)]
fn samples_pass_every_kind_of_network_and_reach_no_workload() {
    let mut servers = Vec::new();
    for kind in Kind::ALL {
        for cluster in [Cluster::new(2), Cluster::with_ipv6_underlay(2)] {
            cluster.add_dual_stack_network(1, kind);
            cluster.add_dual_stack_workload(0, 10, &[1]);
            servers.push((cluster.add_dual_stack_workload(1, 11, &[1]), cluster));
        }
    }

    // Each spot check has four full-size samples. The allowance is for the multicast of new IPv6
    // interfaces.
    thread::sleep(OBSERVATION);
    for (server, cluster) in servers {
        let has_passed = wait_for("a report", TIMEOUT, || {
            cluster.planes[0].tunnels()[&HostId::from("1")].passes_traffic
        });
        assert!(has_passed);

        let traffic = server.run(Traffic::read).unwrap().unwrap();
        assert!(traffic.received_bytes < 5_000, "{traffic:?}");
    }
}

#[test(slow, namespaces, programs("nft"))]
fn a_finding_says_what_the_lost_samples_have_in_common() {
    // The offsets are those of the VNI, and of the protocol and destination in the inner IP header.
    let faults = [
        ("@th,96,24 4097 drop", "other datagrams reach the same port"),
        (
            "@th,368,32 0x0a00010b drop",
            "other datagrams reach the same port",
        ),
        ("@th,312,8 17 drop", "all of them with UDP inside"),
        ("ip length 1500 drop", "all of them full-size"),
        (
            "udp sport & 7 == 3 drop",
            "some source ports lost every packet",
        ),
    ];
    let clusters = faults.map(|(rule, text)| {
        let cluster = Cluster::new(2);
        cluster.add_network(1, |_| {});
        let workloads = [0, 1].map(|host| cluster.add_workload(host.into(), 10 + host, &[1], None));
        tamper(&cluster, 1, rule);
        (cluster, workloads, text)
    });

    for (cluster, _, text) in &clusters {
        let finding = wait_for_finding(cluster, Cause::LossyTunnel);
        assert!(finding.problem.contains(text), "{finding}");
        assert!(
            finding.remedy.starts_with("The cause is unknown"),
            "{finding}"
        );
    }
}

#[test(slow, namespaces, programs("nft"))]
fn real_traffic_that_is_lost_is_reported_although_the_samples_arrive() {
    let firewall = "nft 'table inet own { chain in { type filter hook input priority 0; udp length 1058 drop; }; }'";
    let mut faulty = Vec::new();
    let mut healthy = Vec::new();

    // Only the workloads' datagrams have this length. The first fault is what a network card with
    // broken tunnel offloads does.
    let corrupt = Sender::new(Cluster::new(2), Kind::Kernel);
    tamper(
        &corrupt.cluster,
        1,
        "udp length 1058 udp checksum set 0x1234",
    );
    faulty.push(corrupt);
    for (cluster, kind) in [
        (Cluster::with_ipv6_underlay(2), Kind::Kernel),
        (Cluster::new(2), Kind::UserSpace),
    ] {
        shell(&cluster, 1, firewall);
        faulty.push(Sender::new(cluster, kind));
    }
    for kind in Kind::ALL {
        healthy.push(Sender::new(Cluster::new(2), kind));
        healthy.push(Sender::new(Cluster::with_ipv6_underlay(2), kind));
    }

    let start = Instant::now();
    wait_until("each loss is reported", TIMEOUT, || {
        for sender in faulty.iter().chain(&healthy) {
            sender.socket.send_to(&[0; 1000], "10.0.1.11:9").unwrap();
        }
        for sender in &healthy {
            assert_eq!(sender.cluster.planes[0].findings(), []);
        }
        start.elapsed() > 2 * OBSERVATION
            && faulty
                .iter()
                .all(|case| !case.cluster.planes[0].findings().is_empty())
    });

    for Sender { cluster, .. } in &faulty {
        let finding = wait_for_finding(cluster, Cause::LossyTunnel);
        assert!(
            finding.problem.ends_with("although test packets arrive"),
            "{finding}"
        );
        assert!(
            finding.remedy.starts_with("The cause is unknown"),
            "{finding}"
        );
        assert_eq!(cluster.planes[1].findings(), []);
    }
}

#[test(slow, namespaces, programs("nft"))]
fn health_checks_cause_hardly_any_probes_until_one_is_lost() {
    let senders = Kind::ALL.map(|kind| Sender::new(Cluster::new(2), kind));
    let send = || {
        for sender in &senders {
            sender.socket.send_to(&[0; 100], "10.0.1.11:9").unwrap();
        }
        thread::sleep(Duration::from_millis(500));
    };
    for sender in &senders {
        tamper(&sender.cluster, 1, "ip length 1500 counter");
        sender.cluster.planes[0].pace().hurry();
    }
    wait_until("the pace is slow", TIMEOUT, || {
        send();
        !senders
            .iter()
            .any(|sender| sender.cluster.planes[0].pace().is_quick())
    });

    let large_samples = |sender: &Sender| -> u32 {
        let script = "nft list table netdev fault | grep -oP 'packets \\K[0-9]+'";
        programs::shell(sender.cluster.hosts[1].netns(), script)
            .trim()
            .parse()
            .unwrap()
    };
    let before = senders.each_ref().map(large_samples);
    for _ in 0..24 {
        send();
    }
    for (sender, before) in senders.iter().zip(before) {
        // The last quick check may still have been under way.
        let after = large_samples(sender);
        assert!(before > 0 && after <= before + 4, "{before}, {after}");
        tamper(&sender.cluster, 1, "drop");
    }

    for _ in 0..40 {
        send();
    }
    for sender in &senders {
        assert!(sender.cluster.planes[0].tunnels()[&HostId::from("1")].is_lossy);
    }
}

#[test(slow, namespaces, programs("nft", "ip"))]
fn a_cause_is_stated_only_if_a_kernel_confirms_it() {
    // Each fault has a cluster of its own, so that they are all detected at the same time.
    let [dropped, corrupt, unrouted, diverted, filtered] = [2; 5].map(Cluster::new);
    let vpn = "ip link add vpn up type veth peer name far; ip link set far up";

    tamper(&dropped, 1, "@th,312,8 6 drop");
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
        let finding = wait_for_finding(cluster, kind);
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

/// A workload on host 0 that sends datagrams to one on host 1.
struct Sender {
    cluster: Cluster,
    socket: UdpSocket,
    _workloads: [Arc<NetNs>; 2],
}

impl Sender {
    fn new(cluster: Cluster, kind: Kind) -> Self {
        cluster.add_network(1, |network| kind.configure(network));
        let workloads = [0, 1].map(|host| cluster.add_workload(host.into(), 10 + host, &[1], None));
        let socket = workloads[0]
            .run(|| UdpSocket::bind("0.0.0.0:0"))
            .unwrap()
            .unwrap();
        Self {
            cluster,
            socket,
            _workloads: workloads,
        }
    }
}

/// The first finding of this kind on host 0.
#[track_caller]
fn wait_for_finding(cluster: &Cluster, kind: Cause) -> Finding {
    wait_for(&format!("{kind:?}"), TIMEOUT, || {
        cluster.planes[0]
            .findings()
            .into_iter()
            .find(|finding| finding.cause == kind)
    })
}

/// Applies a rule to the real VXLAN packets that arrive at a host, before its IP stack sees them.
fn tamper(cluster: &Cluster, host: usize, rule: &str) {
    let script = format!(
        "nft 'add table netdev fault; flush table netdev fault
        add chain netdev fault wire {{ type filter hook ingress device eth1 priority 0; }}
        add rule netdev fault wire udp dport 4789 @th,64,8 != 1 {rule}'"
    );
    shell(cluster, host, &script);
}

fn shell(cluster: &Cluster, host: usize, script: &str) {
    programs::shell(cluster.hosts[host].netns(), script);
}
