//! The packet path does not allocate.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::net::{Ipv4Addr, Ipv6Addr};

use crate::support::{
    A, A6, B, C, C6, REMOTE_VTEP, arp, at, datagram, framed, ipv4, mac, network, port,
};
use crate::support::{ipv6, multicast, solicitation, syn, udp, vni, vtep_with};
use overlay_core::offload::Offload;
use overlay_core::wire::{ArpOperation, Ecn, EtherType};
use overlay_core::{Learning, MacAddr, Network, Verdict, Vtep};

const GROUP: Ipv4Addr = Ipv4Addr::new(239, 1, 1, 1);
const LEARNED_MAC: MacAddr = MacAddr::new([2, 0, 0, 0, 0, 0x77]);

#[test]
fn frames_from_ports_cause_no_allocation() {
    let mut vtep = vtep_with_learned_address(all_options());
    let group6 = Ipv6Addr::new(0xff15, 0, 0, 0, 0, 0, 0, 1);
    let data = udp(b"data");
    let too_big = ipv6(A6, C6, 17, 64, &[0; 1400]);
    let frames = [
        ("to a VTEP", from_a(mac(C), &ipv4(A, C, 17, 64, &data))),
        ("to a port", from_a(mac(B), &ipv4(A, B, 17, 64, &data))),
        (
            "to a learned address",
            from_a(LEARNED_MAC, &ipv4(A, B, 17, 64, &data)),
        ),
        ("a SYN", from_a(mac(C), &syn(A.into(), C.into(), 1460))),
        (
            "broadcast",
            from_a(MacAddr::BROADCAST, &ipv4(A, C, 17, 64, &data)),
        ),
        (
            "multicast",
            multicast(mac(A), A.into(), GROUP.into(), b"data"),
        ),
        (
            "multicast, IPv6",
            multicast(mac(A), A6.into(), group6.into(), b"data"),
        ),
        (
            "too big",
            from_a(mac(C), &ipv4(A, C, 17, 64, &udp(&[0; 1400]))),
        ),
        (
            "too big, IPv6",
            framed(mac(A), mac(C), EtherType::IPV6, &too_big),
        ),
        ("ARP request", arp(ArpOperation::Request, A, mac(A), C)),
        ("neighbour solicitation", solicitation(mac(A), A6, C6)),
        ("spoofed", from_a(mac(C), &ipv4(B, C, 17, 64, &data))),
        ("noise", vec![0xff; 60]),
    ];

    for (what, mut bytes) in frames {
        let count = allocations(|| {
            for _ in 0..10 {
                touch(&vtep.handle_frame(at(20), port(1), Offload::NONE, &mut bytes));
            }
        });
        assert_eq!(count, 0, "{what}");
    }
}

#[test]
fn datagrams_cause_no_allocation() {
    let mut vtep = vtep_with_learned_address(all_options());
    let datagrams = [
        (
            "to a port",
            framed(
                mac(C),
                mac(A),
                EtherType::IPV4,
                &ipv4(C, A, 17, 64, &udp(b"data")),
            ),
        ),
        (
            "from a learned address",
            framed(
                LEARNED_MAC,
                mac(A),
                EtherType::IPV4,
                &ipv4(C, A, 17, 64, &udp(b"data")),
            ),
        ),
        (
            "a SYN",
            framed(
                mac(C),
                mac(A),
                EtherType::IPV4,
                &syn(C.into(), A.into(), 1460),
            ),
        ),
        (
            "multicast",
            multicast(mac(C), C.into(), GROUP.into(), b"data"),
        ),
        (
            "to a remote address",
            framed(LEARNED_MAC, mac(C), EtherType::IPV4, b""),
        ),
    ];
    for (what, frame) in datagrams {
        let mut bytes = datagram(vni(1), &frame);
        let count = allocations(|| {
            for _ in 0..10 {
                touch(&vtep.handle_datagram(at(20), REMOTE_VTEP, Ecn::NotEct, &mut bytes));
            }
        });
        assert_eq!(count, 0, "{what}");
    }
}

#[test]
fn timeouts_cause_no_allocation() {
    let mut vtep = vtep_with_learned_address(all_options());
    let count = allocations(|| {
        for seconds in (20..1000).step_by(20) {
            vtep.handle_timeout(at(seconds));
        }
    });
    assert_eq!(count, 0);
}

#[test]
fn allocations_are_counted() {
    assert_eq!(
        allocations(|| drop(std::hint::black_box(vec![7u8; 100]))),
        1
    );
}

fn from_a(destination: MacAddr, packet: &[u8]) -> Vec<u8> {
    framed(mac(A), destination, EtherType::IPV4, packet)
}

fn all_options() -> Network {
    let mut network = network();
    network.flood = true;
    network.mtu = Some(1280);
    network.learning = Some(Learning::default());
    network.allowed_sources = [(port(1), [A.into(), A6.into()].into())].into();
    network
}

/// A VTEP that has learned `LEARNED_MAC`.
fn vtep_with_learned_address(network: Network) -> Vtep {
    let mut vtep = vtep_with(network);
    let mut bytes = datagram(vni(1), &framed(LEARNED_MAC, mac(A), EtherType::IPV4, b""));
    touch(&vtep.handle_datagram(at(0), REMOTE_VTEP, Ecn::NotEct, &mut bytes));
    vtep
}

fn touch(verdict: &Verdict<'_>) {
    std::hint::black_box(verdict);
}

fn allocations(step: impl FnOnce()) -> usize {
    let before = COUNT.get();
    step();
    COUNT.get() - before
}

/// Counts allocations of each thread, because tests run in parallel.
struct Counting;

thread_local! {
    static COUNT: Cell<usize> = const { Cell::new(0) };
}

// SAFETY: all calls are forwarded to the system's allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        COUNT.set(COUNT.get() + 1);
        // SAFETY: the caller guarantees what the system's allocator requires.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: as above; `pointer` came from `alloc`.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        COUNT.set(COUNT.get() + 1);
        // SAFETY: as above; `pointer` came from `alloc`.
        unsafe { System.realloc(pointer, layout, size) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;
