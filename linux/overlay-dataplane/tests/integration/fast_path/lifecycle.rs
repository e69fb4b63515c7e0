//! Restarts, repairs and removal.

use std::{
    io::ErrorKind,
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use nix::libc;
use overlay_dataplane::{Config, FastPath, FastPathObstacle, remove_all};
use overlay_linux::fast_path::TrafficControl;
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};
use test_harness::{cannot_run, wait_until};

use super::{
    LEASE, Pair, TIMEOUT, expect_carried,
    obstacles::{add_rule_in_switch, counted_in_switch},
};
use crate::{
    cluster::{Cluster, block_on},
    programs::{ask_udp, expect, ip, serve, shell, udp_socket},
};

#[test(slow, root, programs("ip", "tc", "bpftool"))]
fn it_is_replaced_without_loss_and_leaves_nothing() {
    // Before Linux 6.6 we would add and remove this qdisc ourselves, which drops packets.
    crate::cluster::use_fast_path();
    let cluster = Cluster::new(2);
    shell(cluster.hosts[0].netns(), "tc qdisc add dev eth1 clsact");
    let mut pair = Pair::on(cluster);
    pair.expect_fast();

    // For the same reason, our own links get theirs before they carry traffic, and keep it.
    assert!(
        pair.shell(0, "tc qdisc show dev ov001001")
            .contains("clsact")
    );

    let socket = udp_socket(&pair.client, ip("10.0.1.11"), 80);
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let (running, stopped) = mpsc::channel::<()>();
    let client = thread::spawn(move || {
        while stopped.recv_timeout(Duration::from_millis(1)) == Err(RecvTimeoutError::Timeout) {
            socket.send(b"?").unwrap();

            // The exit of a child process can interrupt a read that has a timeout.
            while let Err(error) = socket.recv(&mut [0; 64]) {
                assert_eq!(error.kind(), ErrorKind::Interrupted, "a datagram is lost");
            }
        }
    });

    let map = map_id(&pair, "peers");
    let sent = pair.status(0).sent_packets;
    pair.cluster.restart_plane(0);
    assert!(pair.status(0).sent_packets >= sent);
    pair.expect_fast();
    expect_freed(&pair, map);

    drop(running);
    client.join().unwrap();

    let map = map_id(&pair, "peers");
    leave(&pair);
    pair.cluster.planes.clear();
    expect_freed(&pair, map);
    assert_eq!(pair.shell(0, "tc qdisc").matches("clsact").count(), 1);
}

#[test(root, programs("ip", "tc", "nft", "bpftool"))]
fn by_default_it_is_off_and_leaves_nothing_behind() {
    let mut pair = Pair::new();
    let map = map_id(&pair, "peers");
    let programs = pair.shell(0, "bpftool prog show || true");
    for name in ["send", "mesh", "egress", "recv", "tunnel", "probe"] {
        assert!(
            programs.contains(&format!("name swarm_fp_{name} ")),
            "{programs}"
        );
    }

    let default = Config::new("0", pair.cluster.addr(0), "").fast_path;
    pair.cluster
        .restart_plane_with(0, |config| config.fast_path = default);
    let twins = "ip saddr 192.0.2.10 udp dport 4789 @th,64,16 0x0101 ip length 128 counter";
    add_rule_in_switch(&pair, twins);

    assert_eq!(pair.status(0).obstacle, Some(FastPathObstacle::Off));
    assert!(!pair.shell(0, "ip link").contains("swarm-fast-path"));
    assert!(!pair.shell(0, "tc qdisc").contains("clsact"));
    expect_freed(&pair, map);

    // The other host keeps using its own.
    expect_carried(&pair.client, "10.0.1.11", 80, || {
        vec![pair.status(1).sent_packets, pair.status(1).received_packets]
    });
    assert_eq!(counted_in_switch(&pair), 0);

    pair.cluster
        .restart_plane_with(0, |config| config.fast_path = FastPath::On);
    pair.expect_fast();
    assert_ne!(counted_in_switch(&pair), 0);
}

#[test(root, programs("ip", "tc", "ethtool", "bpftool"))]
fn auto_follows_the_tunnel_offload_of_the_uplink() {
    if !TrafficControl::has_tcx().unwrap() {
        cannot_run("the kernel lacks tcx");
    }
    let set_offload = |pair: &Pair, value: &str| {
        pair.shell(
            0,
            &format!("ethtool -K eth1 tx-udp_tnl-segmentation {value}"),
        );
    };

    // A veth device offloads tunnels, so nothing may remain of the earlier setting `on`.
    let mut pair = Pair::new();
    let map = map_id(&pair, "peers");
    pair.cluster
        .restart_plane_with(0, |config| config.fast_path = FastPath::Auto);
    assert_eq!(
        pair.status(0).obstacle,
        Some(FastPathObstacle::TunnelOffload)
    );
    assert!(!pair.shell(0, "ip link").contains("swarm-fast-path"));
    assert!(!pair.shell(0, "tc qdisc").contains("clsact"));
    expect_freed(&pair, map);
    pair.expect_ordinary();

    for _ in 0..2 {
        set_offload(&pair, "off");
        pair.expect_fast();
        assert!(!pair.shell(0, "tc qdisc show dev eth1").contains("clsact"));

        set_offload(&pair, "on");
        pair.expect_status("offloads tunnels");
        pair.expect_ordinary();
    }
}

/// This is how an operator stops the fast path without a daemon.
#[test(root, programs("ip"))]
fn it_stops_when_its_link_is_deleted() {
    let pair = Pair::new();
    serve(&pair.cluster.add_dual_stack_workload(0, 12, &[1]), "local");
    expect_carried(&pair.client, "10.0.1.12", 80, || {
        vec![pair.status(0).local_packets]
    });

    block_on(pair.cluster.planes[0].stop());
    pair.shell(0, "ip link delete swarm-fast-path");
    thread::sleep(LEASE);

    let before = pair.status(0);
    pair.expect_ordinary();
    let socket = udp_socket(&pair.client, ip("10.0.1.12"), 80);
    expect("local 10.0.1.10", || ask_udp(&socket));
    assert_eq!(pair.status(0), before);
}

#[test(root, programs("ip"))]
fn it_stops_under_a_successor_that_may_not_use_ebpf() {
    let mut pair = Pair::new();
    thread::scope(|scope| {
        scope.spawn(|| {
            forbid_ebpf();
            pair.cluster.restart_plane(0);
        });
    });
    assert_eq!(
        pair.status(0).obstacle,
        Some(FastPathObstacle::NotPermitted)
    );
    thread::sleep(LEASE);

    // The successor cannot read the counters of the old programs. Only the ordinary path passes the VXLAN device.
    let passed = || -> [u64; 2] {
        let links = pair.shell(0, "ip -json -stats link show ov001001");
        let links: serde_json::Value = serde_json::from_str(&links).unwrap();
        ["tx", "rx"].map(|direction| links[0]["stats64"][direction]["packets"].as_u64().unwrap())
    };
    let before = passed();
    for _ in 0..100 {
        pair.expect_answer();
    }
    for (before, after) in before.into_iter().zip(passed()) {
        assert!(after - before >= 100, "{before} to {after}");
    }
}

/// Makes `bpf(2)` fail for the calling thread and those that it starts, as a service manager or a container may do.
fn forbid_ebpf() {
    let filter = SeccompFilter::new(
        [(libc::SYS_bpf, Vec::new())].into(),
        SeccompAction::Allow,
        SeccompAction::Errno(libc::EPERM.cast_unsigned()),
        std::env::consts::ARCH.try_into().unwrap(),
    );
    let program = BpfProgram::try_from(filter.unwrap()).unwrap();
    seccompiler::apply_filter(&program).unwrap();
}

#[test(slow, root, programs("ip", "tc", "bpftool"))]
fn it_is_repaired() {
    let pair = Pair::new();
    let peers = map_id(&pair, "peers");
    for damage in [
        "for link in $(tc qdisc | awk '/clsact/ { print $5 }'); do tc qdisc del dev $link clsact; done",
        "ip link delete swarm-fast-path",
        "ip link delete ov001001",
        "ip link delete $(ip -o link | grep -o 've\\.[0-9a-f.]*')",
        &format!(
            "bpftool map delete id {peers} key 192 0 2 11{}",
            " 0".repeat(12)
        ),
    ] {
        pair.shell(0, damage);
        thread::sleep(LEASE);
        pair.cluster.sync(0);
        wait_until(damage, TIMEOUT, || {
            shell(&pair.client, "ip route").contains("10.0.1.0")
        });
        pair.expect_fast();
    }

    leave(&pair);
    assert!(!pair.shell(0, "tc qdisc").contains("clsact"));
}

pub(super) fn leave(pair: &Pair) {
    block_on(pair.cluster.planes[0].stop());
    let state_dir = pair.cluster.state_dir(0);
    assert_eq!(
        pair.cluster.hosts[0]
            .run(|| remove_all(&state_dir))
            .unwrap(),
        []
    );
}

fn map_id(pair: &Pair, name: &str) -> u32 {
    let script = format!(
        "program=$(tc filter show dev swarm-fast-path ingress | grep -o ' id [0-9]*')
         for id in $(bpftool prog show $program | sed -n 's/.*map_ids //p' | tr , ' '); do bpftool map show id $id; done |
         awk -F : '/name {name} / {{ print $1 }}'"
    );
    pair.shell(0, &script).trim().parse().unwrap()
}

/// A map lives for as long as any program that uses it is attached.
#[track_caller]
fn expect_freed(pair: &Pair, map: u32) {
    let show = format!("bpftool map show id {map} 2>&1 || true");
    wait_until("the programs are freed", TIMEOUT, || {
        pair.shell(0, &show).contains("No such file")
    });
}
