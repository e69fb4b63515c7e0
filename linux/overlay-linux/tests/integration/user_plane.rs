//! The user-space data plane with itself and with VXLAN devices.

use std::net::UdpSocket;
use std::os::fd::AsRawFd;

use nix::libc;
use overlay_core::VXLAN_PORT;
use overlay_core::seal::Algorithm;
use test_harness::wait_for;

use crate::common::TIMEOUT;
use crate::user_support::{End, Plan, ping, world};

const MEGABYTES: usize = 1 << 20;

#[test(namespaces)]
fn packet_sockets_on_both_hosts() {
    let world = world(Plan::new(End::Packet, End::Packet));
    world.exercise(50 * MEGABYTES);
    let [a, b] = world.stats();
    assert!(
        a.sockets.sent_messages * 4 < a.sockets.sent_datagrams,
        "most datagrams are sent in super-frames"
    );
    assert_eq!(
        a.sockets.segmented_in_userspace + b.sockets.segmented_in_userspace,
        0
    );
}

#[test(namespaces)]
fn a_packet_socket_and_the_kernel() {
    for underlay_v6 in [false, true] {
        let plan = Plan {
            underlay_v6,
            ..Plan::new(End::Packet, End::Kernel)
        };
        let world = world(plan);
        world.exercise(50 * MEGABYTES);
    }
}

#[test(ordinary_user)]
fn an_ordinary_user_needs_no_tap_device() {
    for (other, sealed) in [
        (End::Kernel, None),
        (End::Packet, Some(Algorithm::Aes128Gcm)),
    ] {
        let plan = Plan {
            sealed,
            ..Plan::new(End::Packet, other)
        };
        world(plan).exercise(2 << 20);
    }
}

#[test(namespaces)]
fn packet_sockets_at_both_ends_over_ipv6() {
    let plan = Plan {
        underlay_v6: true,
        ..Plan::new(End::Packet, End::Packet)
    };
    let world = world(plan);
    world.exercise(10 * MEGABYTES);
}

#[test(namespaces)]
fn inner_checksums_are_verified_if_configured() {
    for end in [End::Kernel, End::Packet] {
        let world = world(Plan::new(End::Packet, end).inner());
        world.exercise(5 * MEGABYTES);
        assert_eq!(world.stats()[0].sockets.invalid_frames, 0);
    }
}

#[test(namespaces)]
fn datagrams_longer_than_the_mtu_of_the_underlay_are_fragmented() {
    for underlay_v6 in [false, true] {
        let plan = Plan {
            underlay_v6,
            mtu: Some(1500),
            ..Plan::new(End::Packet, End::Packet)
        };
        let world = world(plan);
        world.exercise(MEGABYTES);
        assert!(world.stats()[0].sockets.segmented_in_userspace > 0);
    }
}

#[test(namespaces)]
fn datagrams_without_a_checksum_are_dropped_unless_inner_ones_are_verified() {
    for (plan, received) in [
        (Plan::new(End::Packet, End::Packet), 0),
        (Plan::new(End::Packet, End::Packet).inner(), 10),
    ] {
        let world = world(plan);
        ping(&world.a.task, world.b.addrs[0], 56);
        let before = world.stats()[1].clone();
        let sender = world
            .a
            .host
            .run(|| UdpSocket::bind((world.a.ip, 0)))
            .unwrap()
            .unwrap();
        let on = 1_i32;
        // SAFETY: the kernel reads four bytes of `on`.
        let done = unsafe {
            libc::setsockopt(
                sender.as_raw_fd(),
                libc::SOL_SOCKET,
                libc::SO_NO_CHECK,
                (&raw const on).cast(),
                4,
            )
        };
        assert_eq!(done, 0);
        for _ in 0..10 {
            sender
                .send_to(&[8, 0, 0, 0, 0, 0, 0, 0], (world.b.ip, VXLAN_PORT))
                .unwrap();
        }
        let earlier = before.sockets.received_datagrams + before.sockets.kernel_drops;
        let after = wait_for("the datagrams are counted", TIMEOUT, || {
            let after = world.stats()[1].clone();
            let counted = after.sockets.received_datagrams + after.sockets.kernel_drops;
            (counted >= earlier + 10).then_some(after)
        });
        assert_eq!(
            after.sockets.received_datagrams - before.sockets.received_datagrams,
            received
        );
        assert_eq!(
            after.sockets.kernel_drops - before.sockets.kernel_drops,
            10 - received
        );
    }
}
