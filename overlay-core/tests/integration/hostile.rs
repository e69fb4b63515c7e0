//! Random and damaged input: nothing panics, and no table exceeds its limit.
//!
//! `HOSTILE_INPUTS=100000000 cargo test -p overlay-core --test integration hostile`
//! runs longer, `HOSTILE_SEED=7` with other input.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::{Duration, Instant};

use crate::support::{
    A, A6, C, C6, OTHER_VTEP, REMOTE_VTEP, Random, arp, at, frame, framed, igmp_report, ipv4, mac,
    mld_report,
};
use crate::support::{datagram, multicast, network, port, solicitation, syn, udp, vni};
use overlay_core::offload::Offload;
use overlay_core::wire::{ArpOperation, Checksum, Ecn, EtherType};
use overlay_core::{Learning, Location, MacAddr, Network, Verdict, Vtep};

const UNKNOWN_VTEP: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 9));
const MAX_LEARNED: usize = 500;

#[test(slow)]
fn random_input_causes_no_panic_and_respects_the_limits() {
    let number = |name: &str, default: u64| {
        std::env::var(name).ok().map_or(default, |text| {
            text.parse().unwrap_or_else(|_| panic!("{name}: {text}"))
        })
    };
    let (inputs, seed) = (
        number("HOSTILE_INPUTS", 10_000_000),
        number("HOSTILE_SEED", 1),
    );
    let mut random = Random(seed);
    let mut vtep = hostile_vtep();
    let seeds = seeds();
    let mut buffer = Vec::with_capacity(4096);
    let mut now = at(0);
    for round in 0..inputs {
        fill(&mut buffer, &mut random, &seeds);
        let choice = random.next();
        let offload = offload(choice >> 32);
        let from = [REMOTE_VTEP, OTHER_VTEP, UNKNOWN_VTEP, REMOTE_VTEP][(choice >> 3 & 3) as usize];
        let verdict = match choice & 7 {
            0..3 => vtep.handle_frame(
                now,
                port(1 + (choice >> 8 & 1) as u32),
                offload,
                &mut buffer,
            ),
            3 => vtep.handle_frame(now, port((choice >> 8) as u32 & 7), offload, &mut buffer),
            _ => {
                wrap(&mut buffer, choice);
                vtep.handle_datagram(
                    now,
                    from,
                    Ecn::from_traffic_class((choice >> 12) as u8),
                    &mut buffer,
                )
            }
        };
        read(&verdict);
        if round % 1024 == 0 {
            now = tick(&mut vtep, now, &mut random);
        }
    }
    assert_all_counted(&vtep, inputs);
}

/// A network with all options and small limits.
fn hostile_vtep() -> Vtep {
    let mut vtep = Vtep::new();
    let mut guarded = network();
    guarded
        .forwarding_table
        .insert(MacAddr::new([2, 0, 0, 0, 0, 9]), Location::Port(port(2)));
    let mut learning = Learning::default();
    learning.max_entries = MAX_LEARNED;
    let mut network = guarded;
    network.flood = true;
    network.mtu = Some(1280);
    network.learning = Some(learning);
    network.allowed_sources = [(port(1), [A.into(), A6.into()].into())].into();
    vtep.set_network(vni(1), network).unwrap();
    let mut network = Network::default();
    network.encrypted = true;
    vtep.set_network(vni(2), network).unwrap();
    vtep
}

/// One valid input of every kind.
fn seeds() -> Vec<Vec<u8>> {
    let (group, group6) = (
        Ipv4Addr::new(239, 1, 1, 1),
        Ipv6Addr::new(0xff15, 0, 0, 0, 0, 0, 0, 1),
    );
    let link_local = Ipv6Addr::new(0xfe80, 0, 0, 0, 0x42, 0xaff, 0xfe00, 0x103);
    let unknown = MacAddr::new([2, 0, 0, 0, 0, 0x77]);
    vec![
        frame(mac(A), mac(C), &ipv4(A, C, 17, 64, &udp(b"data"))),
        frame(mac(C), mac(A), &ipv4(C, A, 17, 64, &udp(b"data"))),
        frame(unknown, mac(A), &ipv4(C, A, 6, 64, &[0; 40])),
        frame(mac(A), mac(C), &ipv4(A, C, 17, 64, &udp(&[0; 1400]))),
        frame(mac(A), mac(C), &syn(A.into(), C.into(), 1460)),
        frame(mac(C), mac(A), &syn(C.into(), A.into(), 1460)),
        framed(
            mac(C),
            mac(A),
            EtherType::IPV6,
            &syn(C6.into(), A6.into(), 1440),
        ),
        framed(
            mac(A),
            mac(C),
            EtherType::IPV6,
            &crate::support::ipv6(A6, C6, 17, 64, &[0; 1400]),
        ),
        arp(ArpOperation::Request, A, mac(A), C),
        arp(ArpOperation::Reply, A, mac(A), C),
        arp(ArpOperation::Request, A, mac(A), A),
        solicitation(mac(A), A6, C6),
        crate::support::neighbour_message(136, mac(A), A6, A6),
        multicast(mac(A), A.into(), group.into(), b"data"),
        multicast(mac(A), A6.into(), group6.into(), b"data"),
        igmp_report(mac(A), A, group),
        mld_report(mac(A), link_local, group6),
        framed(mac(A), mac(C), EtherType::VLAN, &[0, 7, 8, 0]),
        vec![],
    ]
}

/// A valid input, unchanged or damaged, with or without valid checksums; or random bytes.
fn fill(buffer: &mut Vec<u8>, random: &mut Random, seeds: &[Vec<u8>]) {
    buffer.clear();
    let choice = random.next();
    if choice & 15 == 0 {
        let len = (choice >> 8) as usize % 120;
        buffer.extend((0..len).map(|at| (random.0 >> (at % 56)) as u8 ^ at as u8));
        return;
    }
    buffer.extend_from_slice(&seeds[(choice >> 8) as usize % seeds.len()]);
    for shift in 0..(choice >> 4 & 7) {
        let change = random.next();
        // Mostly headers.
        let at = (change >> 16) as usize
            % buffer
                .len()
                .clamp(1, if change & 7 == 0 { 2000 } else { 64 });
        if let Some(byte) = buffer.get_mut(at) {
            *byte = if change & 8 == 0 {
                *byte ^ 1 << (change >> 8 & 7)
            } else {
                (change >> 40) as u8
            };
        }
        if shift == 3 {
            let len = (change >> 24) as usize % 200;
            buffer.resize(
                if change & 16 == 0 {
                    len.min(buffer.len())
                } else {
                    buffer.len() + len % 20
                },
                0,
            );
        }
    }
    if choice & 1 << 40 == 0 {
        repair(buffer);
    }
}

/// Corrects the IPv4 header checksum.
fn repair(frame: &mut [u8]) {
    if frame.get(12..14) != Some(&[8, 0]) || frame.len() < 34 {
        return;
    }
    let transport = 14 + usize::from(frame[14] & 15) * 4;
    if transport >= 34 && transport <= frame.len() {
        frame[24..26].fill(0);
        let sum = Checksum::new().add_bytes(&frame[14..transport]).finish();
        frame[24..26].copy_from_slice(&sum.to_be_bytes());
    }
}

/// Adds a VXLAN header: mostly that of the network, sometimes another or an invalid one.
fn wrap(buffer: &mut Vec<u8>, choice: u64) {
    let header = match choice >> 16 & 15 {
        0 => [(choice >> 24) as u8, 0, 0, 0, 0, 0, 1, 0],
        1 => [8, 0, 0, 0, 0, 0, 2, 0],
        2 => [8, 0, 0, 0, 0, 0, 1 << (choice >> 24 & 7), 0],
        _ => [8, 0, 0, 0, 0, 0, 1, 0],
    };
    buffer.splice(0..0, header);
}

fn offload(choice: u64) -> Offload {
    if choice & 3 != 0 {
        return Offload::NONE;
    }
    let bytes = (choice >> 2).to_ne_bytes();
    let kind = [0, 1, 4, 5][usize::from(bytes[1] & 3)];
    let header = [
        bytes[0] & 1,
        kind,
        54,
        0,
        bytes[2],
        bytes[3],
        bytes[4] % 64,
        0,
        bytes[5] % 20,
        0,
    ];
    Offload::parse(&header).unwrap_or_default()
}

/// Reads everything that a verdict borrows.
fn read(verdict: &Verdict<'_>) {
    let len = match verdict {
        Verdict::Deliver { ports, frame } => ports.clone().count() + frame.len(),
        Verdict::Send { outer, frame } => outer.vteps.len() + frame.len(),
        Verdict::Flood {
            ports,
            outer,
            frame,
        } => ports.clone().count() + outer.vteps.len() + frame.len(),
        Verdict::Reply(reply) => reply.frame().len(),
        Verdict::Drop(_) => 1,
    };
    assert!(len > 0);
}

fn tick(vtep: &mut Vtep, now: Instant, random: &mut Random) -> Instant {
    let now = now + Duration::from_millis(random.next() % 4000);
    if vtep.poll_timeout().is_some_and(|deadline| deadline <= now) {
        vtep.handle_timeout(now);
        assert!(
            vtep.poll_timeout().is_none_or(|deadline| deadline > now),
            "the deadline is in the future"
        );
    }
    let table_sizes = vtep.table_sizes(vni(1)).unwrap();
    assert_eq!(table_sizes.configured, 4);
    assert!(table_sizes.learned <= MAX_LEARNED, "{table_sizes:?}");
    now
}

fn assert_all_counted(vtep: &Vtep, inputs: u64) {
    let stats = vtep.stats();
    let drops: u64 = stats.drops().map(|(_, count)| count).sum();
    assert_eq!(
        stats.delivered + stats.sent + stats.flooded + stats.replied + drops,
        inputs
    );
    if inputs < 1_000_000 {
        return;
    }
    // All code paths were reached.
    let counters = [
        stats.delivered,
        stats.sent,
        stats.flooded,
        stats.replied,
        stats.learned,
        stats.moved,
    ];
    let counters = counters
        .into_iter()
        .chain([stats.not_learned, stats.mss_clamped]);
    assert!(counters.into_iter().all(|count| count > 0), "{stats:?}");
    for (reason, count) in stats.drops() {
        use overlay_core::DropReason::{Multicast, UnexpectedEncryption, UnknownNeighbour};
        assert!(
            count > 0 || matches!(reason, Multicast | UnexpectedEncryption | UnknownNeighbour),
            "nothing was dropped as {reason}"
        );
    }
}

#[test]
fn datagrams_of_unknown_vteps_change_nothing() {
    let mut vtep = hostile_vtep();
    let before = vtep.table_sizes(vni(1));
    for seed in seeds() {
        assert!(matches!(
            vtep.handle_datagram(
                at(0),
                UNKNOWN_VTEP,
                Ecn::NotEct,
                &mut datagram(vni(1), &seed)
            ),
            Verdict::Drop(_)
        ));
    }
    assert_eq!(
        (vtep.table_sizes(vni(1)), vtep.poll_timeout()),
        (before, None)
    );
}
