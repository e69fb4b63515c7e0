//! What clients and operators can rely on.

use std::{net::SocketAddr, ops::RangeInclusive, time::Duration};

use overlay_lb::{
    Backend, Balancer, Config, ConfigureError, Flow, Frontend, Outcome, Policy, Protocol, Verdict,
};

const NOW: Duration = Duration::from_secs(1000);

#[test]
fn flows_stay_while_backends_come_and_go() {
    let mut balancer = with_backends(Policy::Maglev, 0..3);
    let flows: Vec<Flow> = (0..1000).map(client).collect();
    let before: Vec<_> = flows
        .iter()
        .map(|flow| balancer.pick(NOW, &0, *flow))
        .collect();
    balancer.set_backend(&0, 1, backend(1).draining()).unwrap();
    (3..9).for_each(|id| balancer.set_backend(&0, id, backend(id)).unwrap());
    let after: Vec<_> = flows
        .iter()
        .map(|flow| balancer.pick(NOW, &0, *flow))
        .collect();
    assert_eq!(before, after);
    let new = (1000..2000).map(|index| balancer.pick(NOW, &0, client(index)));
    assert!(
        new.into_iter()
            .all(|verdict| verdict != Verdict::Forward(1)),
        "a draining backend gets no new flows"
    );
}

#[test]
fn connections_of_a_removed_backend_are_reset_and_datagrams_move() {
    let mut balancer = with_backends(Policy::Maglev, 0..1);
    let tcp = client(0);
    let udp = Flow::new(Protocol::Udp, tcp.source, tcp.destination);
    assert_eq!(
        [tcp, udp].map(|flow| balancer.pick(NOW, &0, flow)),
        [Verdict::Forward(0); 2]
    );
    balancer.set_backend(&0, 1, backend(1)).unwrap();
    balancer.remove_backend(&0, &0);
    assert_eq!(balancer.pick(NOW, &0, tcp), Verdict::Reset);
    assert_eq!(
        balancer.pick(NOW, &0, tcp),
        Verdict::Forward(1),
        "the client has connected again"
    );
    assert_eq!(balancer.pick(NOW, &0, udp), Verdict::Forward(1));
    assert_eq!(balancer.stats().resets, 1);
}

#[test]
fn a_new_connection_with_a_known_source_port_is_a_new_flow() {
    let mut config = Config::default();
    config.handshake_timeout = Some(Duration::from_secs(60));
    let mut balancer: Balancer<u32, u32> = Balancer::new(config, 7);
    balancer.set_service(0, &[], Policy::Maglev).unwrap();
    balancer.set_backend(&0, 0, backend(0)).unwrap();

    assert_eq!(balancer.open(NOW, &0, client(0)), Verdict::Forward(0));
    balancer.set_backend(&0, 0, backend(0).draining()).unwrap();
    balancer.set_backend(&0, 1, backend(1)).unwrap();
    assert_eq!(balancer.pick(NOW, &0, client(0)), Verdict::Forward(0));
    assert_eq!(balancer.open(NOW, &0, client(0)), Verdict::Forward(1));
    balancer.close(NOW, client(0), Duration::ZERO);
    assert_eq!(balancer.stats().flows, 0);
}

#[test]
fn a_closed_flow_expires_despite_late_packets_and_without_new_flows() {
    let mut balancer = with_backends(Policy::Maglev, 0..1);
    assert_eq!(balancer.open(NOW, &0, client(0)), Verdict::Forward(0));
    balancer.close(NOW, client(0), Duration::from_secs(5));
    balancer.set_backend(&0, 0, backend(0).draining()).unwrap();
    assert_eq!(balancer.pick(NOW, &0, client(0)), Verdict::Forward(0));
    balancer.handle_timeout(NOW + Duration::from_secs(20));
    assert_eq!(balancer.flows_of(&0, &0), 0);
}

#[test]
fn a_failed_backend_is_avoided_until_it_succeeds() {
    let mut balancer = with_backends(Policy::RoundRobin, 0..2);
    balancer.report(NOW, &0, &0, Outcome::Succeeded);
    let verdicts = next_two;
    let report = |balancer: &mut Balancer<u32, u32>, outcome, times| {
        (0..times).for_each(|_| balancer.report(NOW, &0, &0, outcome));
    };
    report(&mut balancer, Outcome::Failed, 2);
    assert!(
        verdicts(&mut balancer).contains(&Verdict::Forward(0)),
        "two failures are too few"
    );
    report(&mut balancer, Outcome::Failed, 1);
    assert_eq!(verdicts(&mut balancer), [Verdict::Forward(1); 2]);
    report(&mut balancer, Outcome::Succeeded, 1);
    assert_eq!(verdicts(&mut balancer), [Verdict::Forward(1); 2]);
    report(&mut balancer, Outcome::Succeeded, 1);
    assert!(verdicts(&mut balancer).contains(&Verdict::Forward(0)));
}

#[test]
fn clients_of_a_failed_backend_are_reset() {
    let mut balancer = with_backends(Policy::RoundRobin, 0..2);
    let flows = [0, 1].map(client);
    assert_eq!(
        flows.map(|flow| balancer.pick(NOW, &0, flow)),
        [0, 1].map(Verdict::Forward)
    );
    (0..3).for_each(|_| balancer.report(NOW, &0, &0, Outcome::Failed));
    assert_eq!(
        flows.map(|flow| balancer.pick(NOW, &0, flow)),
        [Verdict::Reset, Verdict::Forward(1)]
    );
}

#[test]
fn if_all_backends_fail_they_are_all_used() {
    let mut balancer = with_backends(Policy::Maglev, 0..2);
    let flows: Vec<Flow> = (0..100).map(client).collect();
    let before: Vec<_> = flows
        .iter()
        .map(|flow| balancer.pick(NOW, &0, *flow))
        .collect();
    for id in [0, 1, 0, 1, 0, 1] {
        balancer.report(NOW, &0, &id, Outcome::Failed);
    }
    let after: Vec<_> = flows
        .iter()
        .map(|flow| balancer.pick(NOW, &0, *flow))
        .collect();
    assert_eq!(before, after);
}

#[test]
fn a_failed_backend_without_reports_is_tried_again() {
    let mut balancer = with_backends(Policy::RoundRobin, 0..2);
    assert_eq!(balancer.poll_timeout(), None);
    (0..3).for_each(|_| balancer.report(NOW, &0, &0, Outcome::Failed));
    let deadline = balancer.poll_timeout().unwrap();
    balancer.handle_timeout(deadline - Duration::from_millis(1));
    assert_eq!(next_two(&mut balancer), [Verdict::Forward(1); 2]);
    balancer.handle_timeout(deadline);
    assert!(next_two(&mut balancer).contains(&Verdict::Forward(0)));
    balancer.report(deadline, &0, &0, Outcome::Failed);
    assert_eq!(next_two(&mut balancer), [Verdict::Forward(1); 2]);
}

#[test]
fn round_robin_takes_turns_by_weight() {
    let mut balancer = with_backends(Policy::RoundRobin, 0..2);
    balancer
        .set_backend(&0, 0, backend(0).with_weight(2))
        .unwrap();
    let turns: Vec<_> = (0..300)
        .map(|index| balancer.pick(NOW, &0, client(index)))
        .collect();
    assert!(turns.chunks(3).all(|turns| {
        turns
            .iter()
            .filter(|turn| **turn == Verdict::Forward(0))
            .count()
            == 2
    }));
}

#[test]
fn the_backend_with_the_fewest_flows_gets_the_next() {
    let mut balancer = with_backends(Policy::LeastConnections, 0..3);
    balancer
        .set_backend(&0, 0, backend(0).with_weight(2))
        .unwrap();
    (0..400).for_each(|index| {
        assert!(matches!(
            balancer.open(NOW, &0, client(index)),
            Verdict::Forward(_)
        ))
    });
    assert_eq!(
        [0, 1, 2].map(|id| balancer.flows_of(&0, &id)),
        [200, 100, 100]
    );
    let of_last =
        (0..400).filter(|index| balancer.pick(NOW, &0, client(*index)) == Verdict::Forward(2));
    let of_last: Vec<u16> = of_last.collect();
    of_last
        .iter()
        .for_each(|index| balancer.close(NOW, client(*index), Duration::ZERO));
    (400..450)
        .for_each(|index| assert_eq!(balancer.open(NOW, &0, client(index)), Verdict::Forward(2)));
}

#[test]
fn a_client_keeps_its_backend_until_it_has_been_away_for_long() {
    let timeout = Duration::from_secs(60);
    let mut balancer = with_backends(Policy::ClientAffinity { timeout }, 0..1);
    assert_eq!(balancer.open(NOW, &0, client(0)), Verdict::Forward(0));
    (1..50).for_each(|id| balancer.set_backend(&0, id, backend(id)).unwrap());
    let mut now = NOW;
    for index in 1..10 {
        now += timeout;
        assert_eq!(balancer.open(now, &0, client(index)), Verdict::Forward(0));
    }
    now += timeout + Duration::from_secs(1);
    assert_ne!(
        balancer.open(now, &0, client(10)),
        Verdict::Forward(0),
        "one of 50 has this chance"
    );
}

#[test]
fn frontends_belong_to_one_service() {
    let mut balancer: Balancer<char, u32> = Balancer::new(Config::default(), 0);
    let udp =
        |address: &str, ports| Frontend::with_ports(Protocol::Udp, address.parse().unwrap(), ports);
    balancer
        .set_service(
            'a',
            &[udp("10.0.0.1", 100..=199), udp("10.0.0.1", 300..=399)],
            Policy::Maglev,
        )
        .unwrap();
    for ports in [199..=200, 0..=65_535, 150..=160, 250..=300] {
        let frontend = udp("10.0.0.1", ports);
        let refused = balancer.set_service('b', &[frontend], Policy::Maglev);
        assert_eq!(refused, Err(ConfigureError::FrontendInUse { frontend }));
    }
    let twice = [udp("10.0.0.1", 200..=299), udp("10.0.0.1", 210..=210)];
    assert!(balancer.set_service('b', &twice, Policy::Maglev).is_err());
    balancer
        .set_service(
            'b',
            &[udp("10.0.0.1", 200..=299), udp("0.0.0.0", 1..=65_535)],
            Policy::Maglev,
        )
        .unwrap();
    let at = |balancer: &Balancer<char, u32>, socket: &str| {
        balancer.service_at(Protocol::Udp, socket.parse().unwrap())
    };
    let found = [
        "10.0.0.1:199",
        "10.0.0.1:200",
        "10.0.0.1:400",
        "10.0.0.2:7",
        "[::1]:7",
    ]
    .map(|socket| at(&balancer, socket));
    assert_eq!(found, [Some('a'), Some('b'), Some('b'), Some('b'), None]);
    balancer.remove_service(&'b');
    assert_eq!(at(&balancer, "10.0.0.1:200"), None);
    assert_eq!(
        balancer.set_backend(&'b', 1, backend(1)),
        Err(ConfigureError::UnknownService)
    );
}

#[test]
fn frontends_in_one_call_may_touch_but_not_share_a_port() {
    let mut balancer = with_backends(Policy::Maglev, 0..0);
    for [first, second] in [[80..=80, 80..=80], [70..=80, 80..=90], [80..=90, 70..=80]] {
        let frontend = tcp_ports(second);
        let refused = balancer.set_service(0, &[tcp_ports(first), frontend], Policy::Maglev);
        assert_eq!(refused, Err(ConfigureError::FrontendInUse { frontend }));
    }

    let adjacent = [70..=79, 80..=80, 60..=69].map(tcp_ports);
    assert_eq!(balancer.set_service(0, &adjacent, Policy::Maglev), Ok(()));
}

#[test]
fn a_frontend_without_ports_is_refused() {
    let mut balancer = with_backends(Policy::Maglev, 0..0);
    let frontend = tcp_ports(RangeInclusive::new(90, 80));

    let error = balancer
        .set_service(0, &[frontend], Policy::Maglev)
        .unwrap_err();
    assert_eq!(
        error.to_string(),
        "frontend 192.0.2.1:90-80/tcp has an empty port range"
    );
    assert_eq!(balancer.frontends(&0), Some(&[][..]));
}

#[test]
fn a_removed_service_takes_its_backends_along() {
    let mut balancer = with_backends(Policy::Maglev, 0..1);
    assert_eq!(balancer.pick(NOW, &0, client(0)), Verdict::Forward(0));

    balancer.remove_service(&0);
    assert_eq!(balancer.services().count(), 0);

    balancer.set_service(0, &[], Policy::Maglev).unwrap();
    assert_eq!(balancer.pick(NOW, &0, client(0)), Verdict::Reset);
    assert_eq!(balancer.pick(NOW, &0, client(1)), Verdict::NoBackend);
}

#[test]
fn nodes_with_the_same_seed_choose_alike() {
    let mut other: Balancer<char, &str> = Balancer::new(Config::default(), 7);
    let names = ["a", "b", "c", "d", "e"];
    other.set_service('x', &[], Policy::Maglev).unwrap();
    for id in [3, 1, 4, 0, 2] {
        other
            .set_backend(&'x', names[id as usize], backend(id))
            .unwrap();
    }
    let mut balancer = with_backends(Policy::Maglev, 0..9);
    (5..9).for_each(|id| balancer.remove_backend(&0, &id));
    for flow in (0..1000).map(client) {
        let Verdict::Forward(id) = balancer.pick(NOW, &0, flow) else {
            panic!("no backend for {flow:?}")
        };
        assert_eq!(
            other.pick(NOW, &'x', flow),
            Verdict::Forward(names[id as usize])
        );
    }
}

#[test]
fn a_full_table_forgets_idle_flows() {
    let mut config = Config::default();
    config.max_flows = 1000;
    let mut balancer: Balancer<u32, u32> = Balancer::new(config, 7);
    balancer.set_service(0, &[], Policy::RoundRobin).unwrap();
    (0..10).for_each(|id| balancer.set_backend(&0, id, backend(id)).unwrap());
    let busy: Vec<Flow> = (0..100).map(client).collect();
    let before: Vec<_> = busy
        .iter()
        .map(|flow| balancer.pick(NOW, &0, *flow))
        .collect();
    for index in 100..20_000 {
        let now = NOW + Duration::from_secs(u64::from(index) / 100);
        let _ = balancer.pick(now, &0, client(index));
        if index % 100 == 0 {
            let after: Vec<_> = busy
                .iter()
                .map(|flow| balancer.pick(now, &0, *flow))
                .collect();
            assert_eq!(before, after);
        }
    }
    assert_eq!(balancer.stats().flows, 1000);
    assert_eq!(balancer.stats().evicted, 19_000);
}

#[test]
fn a_batch_gives_the_verdicts_of_single_calls() {
    let mut balancer = with_backends(Policy::Maglev, 0..5);
    let packets: Vec<(u32, Flow)> = (0..1000).map(|index| (0, client(index))).collect();
    let single: Vec<_> = packets
        .iter()
        .map(|(service, flow)| balancer.pick(NOW, service, *flow))
        .collect();
    let mut verdicts = Vec::new();
    balancer.pick_batch(NOW, &packets, &mut verdicts);
    assert_eq!(single, verdicts);
}

/// The verdicts for two new connections.
fn next_two(balancer: &mut Balancer<u32, u32>) -> [Verdict<u32>; 2] {
    [0, 1].map(|_| balancer.retry(NOW, &0, client(0), &[]))
}

fn with_backends(policy: Policy, ids: std::ops::Range<u32>) -> Balancer<u32, u32> {
    let mut balancer = Balancer::new(Config::default(), 7);
    balancer.set_service(0, &[], policy).unwrap();
    ids.for_each(|id| balancer.set_backend(&0, id, backend(id)).unwrap());
    balancer
}

fn tcp_ports(ports: RangeInclusive<u16>) -> Frontend {
    Frontend::with_ports(Protocol::Tcp, [192, 0, 2, 1].into(), ports)
}

fn backend(id: u32) -> Backend {
    Backend::new(SocketAddr::from((
        [10, 0, 1, u8::try_from(id).unwrap()],
        80,
    )))
}

fn client(index: u16) -> Flow {
    Flow::tcp(
        SocketAddr::from(([198, 51, 100, 7], 10_000 + index)),
        "192.0.2.1:80".parse().unwrap(),
    )
}
