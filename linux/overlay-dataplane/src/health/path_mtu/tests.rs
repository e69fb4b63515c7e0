//! Hosts with one virtual clock, and paths with MTUs, loss and delay.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    time::{Duration, Instant},
};

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    discovery::{Discovery, Output},
    message::{Kind, Message},
    tunnel::{Tunnel, TunnelState},
};

#[test]
fn the_exact_mtu_is_found_within_a_second() {
    for mtu in (256..9000).step_by(97).chain([1280, 1500, 8999]) {
        let mut world = World::new(0, 2, 9000);
        world.paths.insert((0, 1), mtu);
        world.run_for(1);
        assert_eq!(world.results, [Some(mtu); 2]);
    }
}

#[test]
fn all_hosts_follow_one_direction_of_one_path_down_and_up() {
    let mut world = World::new(0, 5, 1500);
    world.run_for(20);
    assert_eq!(world.changes, 0);

    for mtu in [1380, 900, 1400, 1500] {
        world.paths.insert((3, 1), mtu);
        world.run_for(6);
        assert_eq!(world.results, [(mtu < 1500).then_some(mtu); 5]);
    }
    assert_eq!(world.changes, 4 * 5, "no values in between");
}

#[test]
fn only_a_narrow_path_is_probed_unasked_until_it_is_repaired() {
    let mut world = World::new(0, 3, 1500);
    world.next_checks += Duration::from_secs(3600);
    world.paths.insert((0, 1), 1380);
    world.run_for(10);
    assert_eq!(world.results, [Some(1380); 3]);

    world.paths.clear();
    world.run_for(65);
    assert_eq!(world.results, [None; 3]);

    world.sent = 0;
    world.run_for(600);
    assert_eq!(world.sent, 0);
}

#[test]
fn the_repair_of_many_narrow_paths_is_noticed_as_soon_as_that_of_one() {
    let mut world = World::new(0, 20, 1500);
    world.next_checks += Duration::from_secs(3600);
    world.paths.extend((1..20).map(|peer| ((0, peer), 1380)));
    world.run_for(300);
    assert_eq!(world.results, [Some(1380); 20]);

    world.paths.clear();
    world.run_for(70);
    assert_eq!(world.results, [None; 20]);
}

#[test]
fn loss_delay_and_dead_hosts_shrink_nothing() {
    for (seed, loss) in (0..).zip([0.05, 0.2, 0.4, 0.6, 0.8, 1.0]) {
        for max_delay in [1, 200, 5000] {
            let mut world = World::new(seed, 3, 1500);
            world.loss = loss;
            world.max_delay = max_delay;
            world.run_for(1800);
            assert_eq!(world.changes, 0, "loss {loss}, delay {max_delay} ms");
        }
    }
}

#[test]
fn a_lossy_path_is_measured_exactly_and_keeps_its_result_while_it_is_dead() {
    for seed in 0..20 {
        let mut world = World::new(seed, 2, 1500);
        world.paths.insert((0, 1), 1380);
        world.loss = 0.2;
        world.max_delay = 100;
        world.run_for(120);

        world.loss = 1.0;
        world.run_for(120);
        assert_eq!(world.results, [Some(1380); 2], "seed {seed}");
        assert_eq!(world.changes, 2, "seed {seed}");
    }
}

#[test]
fn both_ends_see_which_direction_is_blocked() {
    use TunnelState::{ReceiveOnly, Silent, Up};

    let mut world = World::new(0, 2, 1500);
    for (blocked, states) in [
        (vec![], [Up, Up]),
        (vec![(0, 1)], [ReceiveOnly, Silent]),
        (vec![], [Up, Up]),
        (vec![(0, 1), (1, 0)], [Silent, Silent]),
        (vec![(1, 0)], [Silent, ReceiveOnly]),
    ] {
        world.blocked = blocked.into_iter().collect();
        world.run_for(12);
        let seen = [0, 1].map(|host| world.tunnels[&(host, addr(1 - host))].state);
        assert_eq!(seen, states, "{:?}", world.blocked);
    }
}

#[test]
fn a_tunnel_tells_a_small_path_from_a_small_interface() {
    let mut world = World::new(0, 3, 9000);
    world.restart(1, 1500);
    world.paths.extend([((0, 1), 1500), ((0, 2), 1500)]);
    world.run_for(3);

    for (peer, interface_mtu) in [(1, 1500), (2, 9000)] {
        let tunnel = world.tunnels[&(0, addr(peer))];
        assert_eq!(
            (tunnel.mtu, tunnel.interface_mtu),
            (Some(1500), Some(interface_mtu))
        );
        assert_eq!(tunnel.round_trip, Some(Duration::from_millis(2)));
    }
}

#[test]
fn a_slow_tunnel_is_up_and_gets_no_more_probes_than_a_fast_one() {
    let [fast, slow] = [1, 1900].map(|delay| {
        let mut world = World::new(0, 2, 1500);
        world.min_delay = delay;
        world.max_delay = delay;
        world.run_for(21);
        world.sent = 0;
        for _ in 0..100 {
            world.run_for(1);
            assert_eq!(world.tunnels[&(0, addr(1))].state, TunnelState::Up);
        }
        world.sent
    });
    assert!(slow <= fast + fast / 10, "{slow} and {fast}");
}

#[test]
fn a_removed_host_limits_nothing() {
    let mut world = World::new(0, 3, 1500);
    world.paths.insert((0, 2), 1300);
    world.run_for(2);

    for host in 0..2 {
        world.hosts[host].configure(world.now, 1500, &[addr(1 - host)].into());
    }
    world.run_for(1);
    assert_eq!(world.results[..2], [None; 2]);
}

#[test]
fn a_restart_changes_no_result_unless_the_path_has_changed() {
    let mut world = World::new(0, 2, 1500);
    world.paths.insert((0, 1), 1380);
    world.run_for(2);

    world.restart(0, 1500);
    world.run_for(30);
    assert_eq!(world.changes, 2);

    world.paths.clear();
    world.restart(0, 1500);
    world.run_for(11);
    assert_eq!(world.results, [None; 2]);
}

#[test(slow)]
fn the_cost_does_not_grow_with_the_cluster() {
    let mut world = World::new(0, 1, 1500);
    world.hosts[0].configure(world.now, 1500, &(1..2000).map(addr).collect());

    world.run_for(1);
    assert!(world.sent <= 2 * 201, "{}", world.sent);

    // The first checks are spread over 200 s.
    world.run_for(240);
    world.sent = 0;
    world.run_for(1000);
    assert!(world.sent <= 25 * 1000, "{}", world.sent);
}

#[test]
fn a_peer_that_answers_is_only_probed_on_request() {
    let mut world = World::new(0, 3, 1500);
    world.next_checks += Duration::from_secs(3600);
    world.run_for(20);
    world.sent = 0;
    world.run_for(200);
    assert_eq!(world.sent, 0);
}

#[test]
fn forged_messages_shrink_nothing() {
    let mut world = World::new(0, 2, 1500);
    for kind in [Kind::Probe, Kind::Ack, Kind::Ack] {
        let message = Message {
            kind,
            size: 600,
            limit: 600,
            interface_mtu: 600,
            nonce: 1,
        };
        world.hosts[0].handle_timeout(world.now);
        world.hosts[0].handle_input(world.now, addr(1), message);
    }
    world.run_for(10);
    assert_eq!(world.changes, 0);
}

#[test]
fn a_probe_has_its_size_and_is_refused_if_it_is_cut() {
    let probe = Message {
        kind: Kind::Probe,
        size: 1400,
        limit: 1500,
        interface_mtu: 9000,
        nonce: 7,
    };

    for (peer, len) in [("192.0.2.1", 1372), ("2001:db8::1", 1352)] {
        let peer = peer.parse().unwrap();
        let payload = probe.emit(peer);
        assert_eq!(payload.len(), len);
        assert_eq!(Message::parse(&payload, peer), Some(probe));
        assert!((0..len).all(|len| Message::parse(&payload[..len], peer).is_none()));
    }
}

struct World {
    now: Instant,
    /// When every host is asked to check all others, as if all tunnels were busy.
    next_checks: Instant,
    hosts: Vec<Discovery>,
    results: Vec<Option<u16>>,
    /// The MTUs of paths, by sender and receiver.
    paths: BTreeMap<(usize, usize), u16>,
    /// The paths that drop everything.
    blocked: BTreeSet<(usize, usize)>,
    /// By host and the address of its peer.
    tunnels: BTreeMap<(usize, IpAddr), Tunnel>,
    loss: f64,
    /// In milliseconds. Each message has a random delay, so they are reordered.
    max_delay: u64,
    min_delay: u64,
    /// By time of arrival and number.
    in_flight: BTreeMap<(Instant, u64), InFlight>,
    sent: u64,
    changes: usize,
    rng: StdRng,
}

struct InFlight {
    from: usize,
    to: usize,
    message: Message,
}

impl World {
    #[expect(clippy::disallowed_methods, reason = "the start of the virtual clock")]
    fn new(seed: u64, count: usize, interface_mtu: u16) -> Self {
        let now = Instant::now();
        let mut world = Self {
            now,
            next_checks: now + CHECK_INTERVAL,
            hosts: (0..count).map(|_| Discovery::new(None, now, 0)).collect(),
            results: vec![None; count],
            paths: BTreeMap::new(),
            blocked: BTreeSet::new(),
            tunnels: BTreeMap::new(),
            loss: 0.0,
            max_delay: 1,
            min_delay: 1,
            in_flight: BTreeMap::new(),
            sent: 0,
            changes: 0,
            rng: StdRng::seed_from_u64(seed),
        };
        for host in 0..count {
            world.restart(host, interface_mtu);
        }
        world
    }

    fn restart(&mut self, host: usize, interface_mtu: u16) {
        let others = (0..self.hosts.len()).filter(|other| *other != host);
        let vteps: BTreeSet<IpAddr> = others.map(addr).collect();

        self.hosts[host] = Discovery::new(self.results[host], self.now, self.rng.random());
        self.hosts[host].configure(self.now, interface_mtu, &vteps);
    }

    fn run_for(&mut self, seconds: u64) {
        let end = self.now + Duration::from_secs(seconds);

        while self.now < end {
            if self.next_checks <= self.now {
                self.next_checks += CHECK_INTERVAL;
                for peer in (0..self.hosts.len()).map(addr) {
                    for host in &mut self.hosts {
                        host.check_soon(self.now, peer);
                    }
                }
            }
            if let Some(entry) = self.in_flight.first_entry()
                && entry.key().0 <= self.now
            {
                let InFlight { from, to, message } = entry.remove();
                self.hosts[to].handle_input(self.now, addr(from), message);
            }
            for host in 0..self.hosts.len() {
                self.hosts[host].handle_timeout(self.now);
                self.drain(host);
            }

            let arrival = self.in_flight.keys().next().map(|(time, _)| *time);
            let timeouts = self.hosts.iter().filter_map(Discovery::poll_timeout);
            self.now = timeouts
                .chain(arrival)
                .fold(end.min(self.next_checks), Instant::min)
                .max(self.now);
        }
    }

    fn drain(&mut self, host: usize) {
        while let Some(output) = self.hosts[host].poll_output() {
            match output {
                Output::Transmit { to, message } => self.send(host, to, message),
                Output::Measured { .. } => {}
                Output::Observed { peer, tunnel } => {
                    self.tunnels.insert((host, peer), tunnel);
                }
                Output::PathMtu(mtu) => {
                    self.results[host] = mtu;
                    self.changes += 1;
                }
            }
        }
    }

    fn send(&mut self, from: usize, to: IpAddr, message: Message) {
        self.sent += 1;
        let Some(to) = (0..self.hosts.len()).find(|host| addr(*host) == to) else {
            return;
        };

        let mtu = self.paths.get(&(from, to)).copied().unwrap_or(u16::MAX);
        let is_too_large = message.kind == Kind::Probe && message.size > mtu;
        if is_too_large || self.blocked.contains(&(from, to)) || self.rng.random_bool(self.loss) {
            return;
        }

        let delay = Duration::from_millis(self.rng.random_range(self.min_delay..=self.max_delay));
        let key = (self.now + delay, self.sent);
        self.in_flight.insert(key, InFlight { from, to, message });
    }
}

fn addr(host: usize) -> IpAddr {
    Ipv4Addr::from_bits(0x0a00_0000 + u32::try_from(host).unwrap()).into()
}

const CHECK_INTERVAL: Duration = Duration::from_secs(4);
