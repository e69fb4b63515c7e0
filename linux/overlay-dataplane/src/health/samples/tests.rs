//! Hosts with one virtual clock, and a network that drops or corrupts selected datagrams.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

use overlay_core::wire::{Checksum, Ipv4Packet};
use overlay_linux::nft::Counter;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    Environment, Event, Loss, PeerStatus, ReceiveErrors, Sampler, Template, message::Message,
    outcome::Pattern, packet,
};
use crate::{Vni, pace::Pace};

#[test]
fn selective_losses_are_described_by_their_sender_and_end_with_their_cause() {
    expect_pattern(Pattern::All, |datagram| datagram.is_sample());
    expect_pattern(Pattern::Tcp, |datagram| {
        datagram.is_sample() && datagram.payload[31] == 6
    });
    expect_pattern(Pattern::Udp, |datagram| {
        datagram.is_sample() && datagram.payload[31] == 17
    });
    expect_pattern(Pattern::FullSize, |datagram| datagram.payload.len() == 1472);
    expect_pattern(Pattern::Flows, |datagram| datagram.port % 8 == 1);
    expect_pattern(Pattern::Flows, |datagram| {
        datagram.port % 4 == PROBE_PORT % 4
    });
    expect_pattern(Pattern::FullSize, |datagram| {
        if let Some(byte) = datagram.payload.get_mut(900) {
            *byte = 0;
        }
        false
    });
}

#[test(slow)]
fn a_loss_of_30_percent_is_usually_seen_within_30_seconds_and_ends_with_its_cause() {
    let mut seen_in_time = 0;
    for seed in 0..100 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut world = World::new(seed, 2);
        world.run_for(28, |_| rng.random_bool(0.3));
        seen_in_time += u32::from(world.pattern(0, 1).is_some());

        world.run_for(10, |_| false);
        assert_eq!(world.pattern(0, 1), None, "seed {seed}");
    }
    assert!(seen_in_time >= 95, "{seen_in_time} of 100");
}

#[test]
fn outages_restarts_and_changes_of_the_mtu_are_no_losses() {
    let mut world = World::new(0, 2);
    for mtu in [1330, 1450, 850, 1350].repeat(5) {
        world.run_for(3, |datagram| datagram.exceeds(mtu));
        world.wire.mtu = mtu;
        world.run_for(6, |datagram| datagram.exceeds(mtu));
        world.run_for(2, |_| true);
        world.restart(1);
        world.run_for(6, |datagram| datagram.exceeds(mtu));
    }
    assert_eq!(world.alarms, 0);
}

#[test]
fn lost_traffic_is_reported_although_all_samples_arrive() {
    // A busy tunnel, and a client that only repeats its SYN.
    for (count, packets, arriving, percent) in
        [(2, 1000, 600, 40), (2, 1, 0, 100), (10, 1000, 0, 100)]
    {
        let mut world = World::slow(count);
        world.run_with_traffic(24, packets, arriving);
        assert_eq!(world.loss(0, 1), Some(Loss::Traffic { percent }));
        assert_eq!(world.loss(1, 0), None);

        world.run_with_traffic(10, packets, packets);
        assert_eq!(world.loss(0, 1), None);
    }
}

#[test]
fn a_report_of_lost_traffic_expires_when_the_traffic_stops() {
    let mut world = World::new(0, 2);
    world.run_with_traffic(20, 10, 0);
    world.run_with_traffic(20, 0, 0);
    assert!(world.loss(0, 1).is_some());

    world.run_with_traffic(20, 0, 0);
    assert_eq!(world.loss(0, 1), None);
}

#[test]
fn congestion_short_losses_and_new_counters_are_no_lost_traffic() {
    let mut world = World::new(0, 2);
    for _ in 0..10 {
        world.run_with_traffic(20, 1000, 850);
        world.run_with_traffic(5, 1000, 0);
        world.run_with_traffic(5, 1000, 1000);

        world.wire.received = 0;
        world.run_with_traffic(5, 1000, 1000);
        world.wire.sent = Counter::default();
    }

    // The odd packet that is lost on an otherwise idle tunnel.
    for _ in 0..20 {
        world.run_with_traffic(1, 1, 0);
        world.run_with_traffic(40, 0, 0);
    }
    assert_eq!(world.alarms, 0);
}

#[test]
fn an_overloaded_receiver_is_not_taken_for_a_lossy_network() {
    let mut world = World::new(0, 2);
    world.wire.overflows = Some(Cell::new(0));
    world.run_for(60, |datagram| datagram.is_sample());
    assert_eq!(world.alarms, 0);
}

#[test]
fn a_peer_that_does_not_know_surveys_is_sent_no_samples() {
    let mut world = World::new(0, 2);
    world.run_for(60, |datagram| {
        assert!(!datagram.is_sample());
        datagram.from == 1
    });
    assert_eq!(world.alarms, 0);
}

#[test]
fn a_dead_link_under_the_path_mtu_probes_is_told_from_a_dead_tunnel() {
    let mut world = World::new(0, 2);
    world.hosts[0].set_silent(addr(1), true);
    world.run_for(5, |datagram| datagram.port == PROBE_PORT);
    assert!(world.statuses[&(0, addr(1))].answers_on_other_ports);

    world.run_for(6, |datagram| datagram.from == 1);
    assert!(!world.statuses[&(0, addr(1))].answers_on_other_ports);
}

#[test]
fn a_host_sends_as_much_among_100_hosts_as_among_2_and_finds_its_own_fault_as_soon() {
    for count in [2, 100] {
        let mut world = World::new(0, count);
        let mut sent = 0;
        world.run_for(21, |datagram| {
            sent += usize::from(datagram.is_sample());
            false
        });
        assert_eq!(sent, 10 * 8 * usize::from(count));

        world.run_for(20, |datagram| datagram.from == 0 && datagram.is_sample());
        assert!(world.alarms > 0, "{count} hosts");
    }
}

#[test]
fn light_traffic_that_arrives_causes_no_checks_but_bulk_traffic_does() {
    for (packets, checks) in [(0, 0), (2, 0), (10_000, 300)] {
        let mut world = World::slow(3);
        world.run_with_traffic(601, packets, packets);
        assert_eq!(world.checks, checks, "{packets} packets per second");
    }
}

#[test]
fn one_missing_packet_has_its_tunnel_checked_in_the_next_round_but_not_for_long() {
    for count in [3, 50] {
        let mut world = World::slow(count);
        world.run_with_traffic(5, 50, 50);
        world.checks = 0;
        world.run_with_traffic(1, 50, 49);
        world.run_with_traffic(1, 50, 50);
        assert_eq!(world.checks, 1);

        world.run_with_traffic(20, 50, 50);
        assert_eq!((world.checks, world.alarms), (3, 0));
    }
}

#[test]
fn a_tunnel_whose_requests_stop_arriving_is_checked_within_two_rounds() {
    let mut world = World::slow(50);
    world.run_with_traffic(5, 5, 5);
    world.checks = 0;
    world.run_for(4, |datagram| datagram.from == 1);
    assert_eq!(world.checks, 1);
}

#[test]
fn an_unused_tunnel_is_only_sampled_at_the_quick_pace_within_one_round_per_host() {
    let fault = |datagram: &mut Datagram| {
        datagram.from == 0 && datagram.to == addr(1) && datagram.is_sample()
    };
    for count in [2, 3, 20] {
        let mut world = World::slow(count);
        world.run_for(600, fault);
        assert_eq!(world.checks, 0, "{count} hosts");

        world.is_quick = true;
        world.run_for(2 * u64::from(count), fault);
        world.is_quick = false;
        world.run_for(10, fault);
        assert_eq!(world.pattern(0, 1), Some(Pattern::All), "{count} hosts");
    }
}

#[test]
fn a_blocked_tunnel_is_checked_at_the_slow_pace_although_it_is_unused() {
    let mut world = World::slow(20);
    world.run_for(42, |datagram| datagram.from == 0 && datagram.to == addr(1));
    assert!(world.checks > 0);
}

#[test]
fn samples_are_valid_packets_and_reveal_nothing_of_an_encrypted_network() {
    let plain = template(0);
    let encrypted = Template {
        is_encrypted: true,
        ..plain
    };
    for index in packet::indexes(packet::ALL) {
        let payload = plain.emit(7, index, 1451);
        assert_eq!(packet::parse(&payload), Some((7, 1 << index)));
        Ipv4Packet::parse(&payload[22..]).unwrap();

        let segment = &payload[42..];
        let len = u16::try_from(segment.len()).unwrap();
        let sum =
            Checksum::new().add_pseudo_header(plain.client, plain.server.ip(), payload[31], len);
        assert!(sum.add_bytes(segment).is_valid());

        let sealed = encrypted.emit(7, index, 1451);
        assert_eq!(packet::parse(&sealed), Some((7, 1 << index)));
        assert!(!sealed.windows(8).any(|window| window == &payload[34..42]));
    }
}

#[test]
fn truncated_messages_are_rejected() {
    let open = Message::Open {
        vni: template(0).vni,
        is_full: true,
    };
    let report = Message::Report {
        is_final: true,
        arrived: 5,
        checksum_errors: 9,
        received: None,
    };
    for message in [open, Message::Count, report] {
        let payload = message.emit(7);
        assert_eq!(Message::parse(&payload), Some((7, message)));
        assert!((0..payload.len()).all(|len| Message::parse(&payload[..len]).is_none()));
    }
}

#[track_caller]
fn expect_pattern(pattern: Pattern, drops: fn(&mut Datagram) -> bool) {
    let mut world = World::new(0, 2);
    world.run_for(20, |datagram| datagram.from == 0 && drops(datagram));
    assert_eq!(
        [world.pattern(0, 1), world.pattern(1, 0)],
        [Some(pattern), None]
    );

    world.run_for(5, |_| false);
    assert_eq!(world.pattern(0, 1), None);
}

struct World {
    now: Instant,
    next_round: Instant,
    is_quick: bool,
    hosts: Vec<Sampler>,
    wire: Wire,
    statuses: BTreeMap<(u8, IpAddr), PeerStatus>,
    alarms: usize,
    /// The number of checks of the tunnel from host 0 to host 1.
    checks: usize,
}

struct Wire {
    sender: u8,
    mtu: u16,
    /// If set, the sockets keep overflowing.
    overflows: Option<Cell<u64>>,
    in_flight: RefCell<VecDeque<Datagram>>,
    /// The real traffic from host 0 to host 1. The others have none.
    sent: Counter,
    received: u64,
    rng: RefCell<StdRng>,
}

struct Datagram {
    from: u8,
    port: u16,
    to: IpAddr,
    payload: Vec<u8>,
}

impl World {
    #[expect(clippy::disallowed_methods, reason = "the start of the virtual clock")]
    fn new(seed: u64, count: u8) -> Self {
        let now = Instant::now();
        let mut world = Self {
            now,
            next_round: now + Pace::ROUND,
            is_quick: true,
            hosts: (0..count).map(|_| Sampler::new(0)).collect(),
            wire: Wire {
                sender: 0,
                mtu: 1450,
                overflows: None,
                in_flight: RefCell::default(),
                sent: Counter::default(),
                received: 0,
                rng: RefCell::new(StdRng::seed_from_u64(seed)),
            },
            statuses: BTreeMap::new(),
            alarms: 0,
            checks: 0,
        };
        for host in 0..count {
            world.restart(host);
        }
        world
    }

    fn slow(count: u8) -> Self {
        Self {
            is_quick: false,
            ..Self::new(0, count)
        }
    }

    fn restart(&mut self, host: u8) {
        let others = (0..).take(self.hosts.len()).filter(|other| *other != host);
        let mut sampler = Sampler::new(self.wire.rng.get_mut().random());
        sampler.configure(&others.map(addr).collect());
        self.hosts[usize::from(host)] = sampler;
    }

    fn run_for(&mut self, seconds: u64, mut drops: impl FnMut(&mut Datagram) -> bool) {
        let end = self.now + Duration::from_secs(seconds);
        while self.now < end {
            let is_round_due = self.next_round <= self.now;
            if is_round_due {
                self.next_round += Pace::ROUND;
            }
            for (index, host) in (0..).zip(&mut self.hosts) {
                self.wire.sender = index;
                if is_round_due {
                    host.start_round(self.now, &self.wire, self.is_quick);
                }
                host.handle_timeout(self.now, &self.wire);
            }

            while let Some(mut datagram) = self.wire.in_flight.get_mut().pop_front() {
                if !drops(&mut datagram) {
                    self.wire.sender = match datagram.to {
                        IpAddr::V4(to) => to.octets()[3],
                        IpAddr::V6(_) => unreachable!(),
                    };
                    let from = SocketAddr::new(addr(datagram.from), datagram.port);
                    let receiver = &mut self.hosts[usize::from(self.wire.sender)];
                    receiver.handle_datagram(self.now, &self.wire, from, &datagram.payload);
                }
            }

            for (index, host) in (0..).zip(&mut self.hosts) {
                while let Some((peer, event)) = host.poll_output() {
                    match event {
                        Event::Used => {}
                        Event::Checking => {
                            self.checks += usize::from(index == 0 && peer == addr(1))
                        }
                        Event::Surveyed(status) => {
                            self.alarms += usize::from(status.loss.is_some());
                            self.statuses.insert((index, peer), status);
                        }
                    }
                }
            }
            self.now = self
                .hosts
                .iter()
                .filter_map(Sampler::poll_timeout)
                .fold(end.min(self.next_round), Instant::min);
        }
    }

    /// Every second, host 0 sends `packets` to host 1, of which `arriving` get there.
    fn run_with_traffic(&mut self, seconds: u64, packets: u64, arriving: u64) {
        for _ in 0..seconds {
            self.wire.sent.packets += packets;
            self.wire.sent.bytes += packets * 100;
            self.wire.received += arriving * 100;
            self.run_for(1, |_| false);
        }
    }

    fn loss(&self, from: u8, to: u8) -> Option<Loss> {
        self.statuses.get(&(from, addr(to)))?.loss
    }

    fn pattern(&self, from: u8, to: u8) -> Option<Pattern> {
        match self.loss(from, to)? {
            Loss::Samples { lost, .. } => Some(lost.pattern),
            Loss::Traffic { .. } => None,
        }
    }
}

impl Environment for Wire {
    fn choose_template(&self, _peer: IpAddr) -> Option<Template> {
        Some(template(self.rng.borrow_mut().random()))
    }

    fn mtu(&self, _vni: Vni) -> Option<u16> {
        Some(self.mtu)
    }

    fn receive_errors(&self) -> ReceiveErrors {
        let overflows = self
            .overflows
            .as_ref()
            .map_or(0, |count| count.replace(count.get() + 1));
        ReceiveErrors {
            socket_drops: overflows,
            overflows,
            bad_checksums: 0,
        }
    }

    fn sent_bytes(&self) -> BTreeMap<IpAddr, u64> {
        [(addr(1), self.sent_to(addr(1)).unwrap().bytes)].into()
    }

    fn sent_to(&self, peer: IpAddr) -> Option<Counter> {
        let has_traffic = self.sender == 0 && peer == addr(1);
        Some(if has_traffic {
            self.sent
        } else {
            Counter::default()
        })
    }

    fn received_from(&self, peer: IpAddr) -> Option<u64> {
        let has_traffic = self.sender == 1 && peer == addr(0);
        Some(if has_traffic { self.received } else { 0 })
    }

    fn send(&self, source_port: Option<u16>, peer: IpAddr, payload: &[u8]) -> bool {
        self.in_flight.borrow_mut().push_back(Datagram {
            from: self.sender,
            port: source_port.unwrap_or(PROBE_PORT),
            to: peer,
            payload: payload.to_vec(),
        });
        true
    }
}

impl Datagram {
    fn is_sample(&self) -> bool {
        self.payload[0] == 0x08
    }

    fn exceeds(&self, mtu: u16) -> bool {
        self.payload.len() > usize::from(mtu) + 22
    }
}

fn template(port_offset: u8) -> Template {
    Template {
        vni: Vni::new(4097).unwrap(),
        is_encrypted: false,
        client: [10, 0, 1, 2].into(),
        server: ([10, 0, 1, 3], 80).into(),
        reply_port: None,
        port_offset,
    }
}

fn addr(host: u8) -> IpAddr {
    [192, 0, 2, host].into()
}

const PROBE_PORT: u16 = 4790;
