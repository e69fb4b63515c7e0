//! Encrypted networks of the user-space data plane.

use std::net::UdpSocket;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use nix::libc;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, recv, setsockopt, socket, sockopt};
use overlay_core::seal::{Algorithm, OpenError};
use overlay_core::wire::Ecn;
use overlay_core::{DropReason, VXLAN_PORT};
use test_harness::{wait_for, wait_until};

use crate::common::TIMEOUT;
use crate::user_support::{End, Plan, VNI, World, keys, ping, transfer, world};

const MEGABYTES: usize = 1 << 20;

fn encrypted(algorithm: Algorithm) -> World {
    world(Plan {
        sealed: Some(algorithm),
        ..Plan::new(End::Packet, End::Packet)
    })
}

#[test(namespaces)]
fn an_encrypted_network_carries_everything() {
    let world = encrypted(Algorithm::Aes128Gcm);
    world.exercise(20 * MEGABYTES);
    let [a, b] = world.stats();
    assert_eq!(
        (a.sockets.send_errors, a.sockets.segmented_in_userspace),
        (0, 0)
    );
    assert_eq!(
        (a.sealed, b.sealed),
        (a.sockets.sent_datagrams, b.sockets.sent_datagrams)
    );
    assert!(
        a.open_errors
            .values()
            .chain(b.open_errors.values())
            .all(|count| *count == 0)
    );
}

#[test(namespaces)]
fn an_encrypted_network_over_ipv6() {
    let ends = Plan {
        underlay_v6: true,
        ..Plan::new(End::Packet, End::Packet)
    };
    let plan = Plan {
        sealed: Some(Algorithm::ChaCha20Poly1305),
        ..ends
    };
    let world = world(plan);
    world.exercise(2 * MEGABYTES);
}

#[test(namespaces)]
fn payloads_and_addresses_are_not_readable_on_the_wire() {
    // Without encryption the payload is readable, so the capture works.
    for (algorithm, visible) in [(None, true), (Some(Algorithm::Aes256Gcm), false)] {
        let world = world(Plan {
            sealed: algorithm,
            ..Plan::new(End::Packet, End::Packet)
        });
        ping(&world.a.task, world.b.addrs[0], 56);
        let frames = capture(&world, 1, || {
            let secret = world
                .a
                .task
                .run(|| UdpSocket::bind("0.0.0.0:0"))
                .unwrap()
                .unwrap();
            for _ in 0..20 {
                secret
                    .send_to(&SECRET.repeat(20), (world.b.addrs[0], 999))
                    .unwrap();
            }
        });
        let carried: Vec<_> = frames.iter().filter(|frame| frame.len() > 1000).collect();
        assert!(!carried.is_empty());
        let seen = |bytes: &[u8]| {
            frames
                .iter()
                .any(|frame| frame.windows(bytes.len()).any(|w| w == bytes))
        };
        assert_eq!(seen(SECRET), visible);
        assert_eq!(
            seen(&world.b.mac.octets()),
            visible,
            "the tasks' MAC addresses"
        );
    }
}

#[test(namespaces)]
fn replayed_forged_truncated_and_plain_datagrams_are_dropped_and_counted() {
    let world = encrypted(Algorithm::Aes128Gcm);
    ping(&world.a.task, world.b.addrs[0], 56);
    let frames = capture(&world, 1, || ping(&world.a.task, world.b.addrs[0], 999));
    // Without the Ethernet, IPv4 and UDP headers.
    let genuine = &frames.iter().find(|frame| frame.len() > 999).unwrap()[14 + 20 + 8..];
    let before = world.stats()[1].clone();
    let attacker = world
        .a
        .host
        .run(|| UdpSocket::bind((world.a.ip, 0)))
        .unwrap()
        .unwrap();
    let send = |datagram: &[u8]| {
        attacker
            .send_to(datagram, (world.b.ip, VXLAN_PORT))
            .unwrap()
    };
    let mut forged = genuine.to_vec();
    *forged.last_mut().unwrap() ^= 1;
    let mut plain = genuine.to_vec();
    plain[..8].copy_from_slice(&[8, 0, 0, 0, 0, (VNI >> 8) as u8, VNI as u8, 0]);
    for _ in 0..10 {
        send(genuine);
        send(&genuine[..30]);
        send(&plain);
    }
    // An unused counter with a wrong tag.
    forged[16] = 1;
    send(&forged);
    let after = wait_for("the last datagram is counted", TIMEOUT, || {
        let after = world.stats()[1].clone();
        (after.open_errors[&OpenError::NotAuthentic] > 0).then_some(after)
    });
    assert_eq!(after.open_errors[&OpenError::Replayed], 10);
    assert_eq!(after.open_errors[&OpenError::Truncated], 10);
    assert_eq!(after.open_errors[&OpenError::NotAuthentic], 1);
    assert_eq!(after.drops[&DropReason::NotEncrypted], 10);
    assert_eq!(after.delivered, before.delivered, "no frame was delivered");
    ping(&world.a.task, world.b.addrs[0], 56);
}

#[test(namespaces)]
fn congestion_marks_are_kept_in_the_tunnel() {
    let world = world(Plan::new(End::Packet, End::Packet));
    ping(&world.a.task, world.b.addrs[0], 56);
    let socket = world
        .a
        .task
        .run(|| UdpSocket::bind("0.0.0.0:0"))
        .unwrap()
        .unwrap();
    let send = |ecn: Ecn| {
        setsockopt(&socket, sockopt::Ipv4Tos, &i32::from(ecn.bits())).unwrap();
        socket
            .send_to(&[0x5a; 999], (world.b.addrs[0], 999))
            .unwrap();
    };
    let frames = capture(&world, 3, || {
        [Ecn::Ect0, Ecn::NotEct, Ecn::Ce].into_iter().for_each(send)
    });
    let sent: Vec<_> = frames.iter().filter(|frame| frame.len() > 999).collect();
    let outer: Vec<Ecn> = sent
        .iter()
        .map(|frame| Ecn::from_traffic_class(frame[15]))
        .collect();
    assert_eq!(outer, [Ecn::Ect0, Ecn::NotEct, Ecn::Ce]);

    // Routers mark the outer header. Only an inner packet that supports ECN can keep the mark.
    let router = world
        .a
        .host
        .run(|| UdpSocket::bind((world.a.ip, 0)))
        .unwrap()
        .unwrap();
    setsockopt(&router, sockopt::Ipv4Tos, &i32::from(Ecn::Ce.bits())).unwrap();
    let before = world.stats()[1].clone();
    for frame in &sent[..2] {
        // Behind the outer headers of Ethernet, IPv4 and UDP.
        router
            .send_to(&frame[14 + 20 + 8..], (world.b.ip, VXLAN_PORT))
            .unwrap();
    }
    let after = wait_for("the last datagram is counted", TIMEOUT, || {
        let after = world.stats()[1].clone();
        (after.drops[&DropReason::Congestion] > 0).then_some(after)
    });
    assert_eq!(after.drops[&DropReason::Congestion], 1);
    assert_eq!(after.delivered - before.delivered, 1);
}

#[test(namespaces)]
fn keys_rotate_under_load_without_a_loss() {
    let mut world = encrypted(Algorithm::Aes128Gcm);
    let done = Arc::new(AtomicBool::new(false));
    let load = {
        let (a, b, ip, done) = (
            world.a.task.clone(),
            world.b.task.clone(),
            world.b.addrs[0],
            done.clone(),
        );
        thread::spawn(move || {
            ping(&a, ip, 56);
            let mut rounds = 0;
            while rounds < 3 || !done.load(Ordering::Relaxed) {
                transfer(&a, &b, ip, 10 * MEGABYTES);
                rounds += 1;
            }
        })
    };
    for old in 1..=20 {
        // All nodes get the new key, then use it, then delete the old one.
        for (active, installed) in [
            (old, vec![old, old + 1]),
            (old + 1, vec![old, old + 1]),
            (old + 1, vec![old + 1]),
        ] {
            if !installed.contains(&old) {
                // The echo queues behind the datagrams that still have the old key, in both
                // directions.
                ping(&world.a.task, world.b.addrs[0], 56);
            }
            for side in [&mut world.a, &mut world.b] {
                side.network.as_mut().unwrap().keys =
                    Some(keys(Algorithm::Aes128Gcm, active, &installed));
                assert!(side.apply().unwrap());
            }
            thread::sleep(Duration::from_millis(5));
        }
    }
    done.store(true, Ordering::Relaxed);
    load.join().unwrap();
    for stats in world.stats() {
        assert!(
            stats.open_errors.values().all(|count| *count == 0),
            "{:?}",
            stats.open_errors
        );
        assert_eq!(stats.sockets.send_errors, 0);
    }
}

/// The peer would drop the datagrams as replays if their counters began again.
#[test(namespaces)]
fn a_network_that_returns_reuses_no_nonce_and_accepts_no_replay() {
    let mut world = encrypted(Algorithm::Aes128Gcm);
    ping(&world.a.task, world.b.addrs[0], 56);
    let frames = capture(&world, 1, || ping(&world.a.task, world.b.addrs[0], 999));
    let old_datagram = &frames.iter().find(|frame| frame.len() > 999).unwrap()[14 + 20 + 8..];
    let sealed_before = world.stats()[1].sealed;

    world.b.plane.as_mut().unwrap().retain_networks(|_| false);
    assert_eq!(world.stats()[1].sealed, sealed_before);
    assert!(world.b.apply().unwrap());

    let replayer = world
        .a
        .host
        .run(|| UdpSocket::bind((world.a.ip, 0)))
        .unwrap()
        .unwrap();
    replayer
        .send_to(old_datagram, (world.b.ip, VXLAN_PORT))
        .unwrap();
    ping(&world.a.task, world.b.addrs[0], 56);

    let errors = world
        .stats()
        .map(|stats| stats.open_errors.values().sum::<u64>());
    assert_eq!(errors, [0, 1]);
}

#[test(namespaces)]
fn a_network_that_cannot_be_encrypted_forwards_nothing() {
    let mut world = world(Plan::new(End::Packet, End::Packet));
    ping(&world.a.task, world.b.addrs[0], 56);

    let active_key_is_missing = keys(Algorithm::Aes128Gcm, 2, &[1]);
    world.a.network.as_mut().unwrap().keys = Some(active_key_is_missing);
    assert!(world.a.apply().is_err());

    assert_forwards_nothing(&world);
}

#[test(namespaces)]
fn a_running_network_stops_when_its_new_keys_are_invalid() {
    let mut world = encrypted(Algorithm::Aes128Gcm);
    ping(&world.a.task, world.b.addrs[0], 56);

    let active_key_is_missing = keys(Algorithm::Aes128Gcm, 3, &[2]);
    world.a.network.as_mut().unwrap().keys = Some(active_key_is_missing);
    assert!(world.a.apply().is_err());

    assert_forwards_nothing(&world);
    assert!(world.a.apply().is_err(), "the failure is reported again");
}

fn assert_forwards_nothing(world: &World) {
    let socket = world
        .a
        .task
        .run(|| UdpSocket::bind("0.0.0.0:0"))
        .unwrap()
        .unwrap();
    let frames = capture(world, 0, || {
        socket
            .send_to(&SECRET.repeat(20), (world.b.addrs[0], 999))
            .unwrap();
    });
    assert!(frames.iter().all(|frame| frame.len() < 1000));
}

/// Captures the frames between the hosts while `work` runs, and until at least `large` of them have
/// 1,000 bytes or more.
fn capture(world: &World, large: usize, work: impl FnOnce()) -> Vec<Vec<u8>> {
    let index = world.a.netlink.interface("un0").unwrap().unwrap().index;
    let tap = world.a.host.run(|| {
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let fd = socket(AddressFamily::Packet, SockType::Raw, flags, None).unwrap();
        // SAFETY: all zeros is a valid `sockaddr_ll`.
        let mut addr: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
        addr.sll_family = libc::AF_PACKET as u16;
        addr.sll_protocol = (libc::ETH_P_ALL as u16).to_be();
        addr.sll_ifindex = index as i32;
        let len = size_of_val(&addr) as u32;
        // SAFETY: the kernel reads `len` bytes of `addr`.
        let done = unsafe {
            libc::bind(
                std::os::fd::AsRawFd::as_raw_fd(&fd),
                (&raw const addr).cast(),
                len,
            )
        };
        assert_eq!(done, 0);
        fd
    });
    let tap = tap.unwrap();
    work();
    thread::sleep(Duration::from_millis(100));
    let mut frames: Vec<Vec<u8>> = Vec::new();
    let mut buffer = vec![0; 1 << 16];
    wait_until("the frames are captured", TIMEOUT, || {
        while let Ok(len) = recv(
            std::os::fd::AsRawFd::as_raw_fd(&tap),
            &mut buffer,
            nix::sys::socket::MsgFlags::empty(),
        ) {
            frames.push(buffer[..len].to_vec());
        }
        frames.iter().filter(|frame| frame.len() > 999).count() >= large
    });
    frames
}

const SECRET: &[u8] = b"a payload that nobody can read on the wire of the hosts. ";
