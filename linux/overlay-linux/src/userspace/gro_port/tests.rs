#![expect(clippy::disallowed_methods, reason = "the start of virtual time")]

use std::net::Ipv4Addr;

use overlay_core::seal::Session;

use super::Target::{GroPort, VxlanPort};
use super::*;

#[test]
fn a_lease_needs_both_ports_and_expires() {
    for (open, expected) in [
        (BOTH, GroPort),
        (&[GroPort], VxlanPort),
        (&[VxlanPort], VxlanPort),
        (&[], VxlanPort),
    ] {
        let (mut leases, now) = start();
        assert_eq!(round(&mut leases, now, open), expected, "{open:?}");
        assert_eq!(leases.target(now + LEASE, PEER), VxlanPort);
    }
}

#[test]
fn a_lossy_port_is_avoided_for_a_while_but_a_restarting_peer_is_not() {
    for (open, expected) in [([VxlanPort].as_slice(), VxlanPort), (&[], GroPort)] {
        let (mut leases, mut now) = start();
        for open in [BOTH, open, BOTH, open, BOTH] {
            round(&mut leases, now, open);
            now += ROUND_INTERVAL;
        }

        assert_eq!(round(&mut leases, now, BOTH), expected);
        assert_eq!(round(&mut leases, now + HOLD_DOWN, BOTH), GroPort);
    }
}

#[test]
fn a_port_that_passes_probes_but_loses_data_is_avoided() {
    for (arriving, expected) in [(990, GroPort), (900, VxlanPort)] {
        let (mut leases, mut now) = start();
        for _ in 0..4 {
            round(&mut leases, now, BOTH);
            leases.count_sent(now, PEER, 1000);
            leases.count_received(PEER, arriving);
            now += ROUND_INTERVAL;
        }
        assert_eq!(round(&mut leases, now, BOTH), expected);
    }
}

#[test]
fn only_bursts_cause_probes_which_match_the_longest_datagram() {
    let (mut leases, now) = start();
    let single = Burst {
        datagrams: 1,
        datagram_len: 1472,
        ..BURST
    };

    assert_eq!(leases.handle_burst(now, PEER, single), None);
    assert_eq!(leases.handle_burst(now, PEER, BURST).unwrap().1, 1472);
    assert_eq!(leases.handle_burst(now, PEER, BURST), None);
}

#[test]
fn strangers_and_replayed_acks_are_ignored() {
    let (mut leases, now) = start();
    let stranger = IpAddr::from([192, 0, 2, 99]);
    assert_eq!(leases.handle_burst(now, stranger, BURST), None);

    let (probes, _) = leases.handle_burst(now, PEER, BURST).unwrap();
    let later = now + ROUND_INTERVAL;
    round(&mut leases, later, &[]);
    for probe in probes {
        assert_eq!(leases.handle_probe(stranger, probe), None);
        let ack = leases.handle_probe(PEER, probe).unwrap();
        leases.handle_probe(PEER, ack);
    }
    assert_eq!(leases.target(later, PEER), VxlanPort);
}

fn start() -> (Leases, Instant) {
    let mut leases = Leases::default();
    leases.set_peers(&[PEER].into());
    (leases, Instant::now())
}

/// Sends a burst to a peer whose `open` ports answer, and returns where the next one would go.
fn round(leases: &mut Leases, now: Instant, open: &[Target]) -> Target {
    if let Some((probes, _)) = leases.handle_burst(now, PEER, BURST) {
        for probe in probes.iter().filter(|probe| open.contains(&probe.target)) {
            let ack = leases.handle_probe(PEER, over_the_wire(*probe)).unwrap();
            assert_eq!(leases.handle_probe(PEER, over_the_wire(ack)), None);
        }
    }
    leases.target(now, PEER)
}

fn over_the_wire(probe: Probe) -> Probe {
    Probe::parse(&probe.emit(Session::at(LEASE, 1), 0)).unwrap()
}

const PEER: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2));
const BOTH: &[Target] = &[GroPort, VxlanPort];
const BURST: Burst = Burst {
    vni: Vni::MAX,
    datagrams: MIN_BURST,
    datagram_len: 100,
};
