//! Faults that users have reported about other load balancers, and what users of this one asked for.

use std::{collections::BTreeSet, ops::Range, time::Duration};

use overlay_lb::{Backend, Balancer, Config, Flow, Health, Outcome, Policy, Verdict};

const START: Duration = Duration::ZERO;
const SECOND: Duration = Duration::from_secs(1);
const AFFINITY: Policy = Policy::ClientAffinity {
    timeout: Duration::from_secs(600),
};
const POLICIES: [Policy; 4] = [
    Policy::Maglev,
    Policy::RoundRobin,
    Policy::LeastConnections,
    AFFINITY,
];

/// calico#4290, felix#2675: if another server gets the repeated SYN, it also gets the client's ACK
/// for the first server, and resets the connection.
#[test]
fn a_repeated_syn_reaches_the_same_backend() {
    for policy in POLICIES {
        let mut balancer = balancer(forwarder(), policy, 3);
        let first = open_all(&mut balancer, START, 0..100);

        balancer.set_backend(&0, 0, server(0).draining()).unwrap();
        for seconds in [1, 3, 63] {
            let again = open_all(&mut balancer, seconds * SECOND, 0..100);
            assert_eq!(again, first, "{policy:?}");
        }

        let much_later = open_all(&mut balancer, 200 * SECOND, 0..100);
        assert!(!much_later.contains(&Verdict::Forward(0)), "{policy:?}");
    }
}

/// cilium#3232, katran#80: SYNs that never become connections fill the table.
#[test]
fn a_syn_flood_does_not_move_established_connections() {
    for policy in [Policy::Maglev, Policy::RoundRobin] {
        let mut balancer = balancer(forwarder(), policy, 3);
        let before = open_all(&mut balancer, START, 0..1000);
        assert_eq!(pick_all(&mut balancer, SECOND, 0..1000), before);

        balancer.set_backend(&0, 0, server(0).draining()).unwrap();
        for n in 0..200_000 {
            let now = 10 * SECOND + n * SECOND / 10_000;
            let _ = balancer.open(now, &0, client(1000 + n));
        }

        let after = pick_all(&mut balancer, 30 * SECOND, 0..1000);
        assert_eq!(after, before, "{policy:?}");
    }
}

#[test]
fn floods_of_any_packet_spare_the_flows_and_affinities_of_an_almost_full_table() {
    let mut config = forwarder();
    config.max_flows = 1000;
    let mut balancer = balancer(config, AFFINITY, 1);
    let before = open_all(&mut balancer, START, 0..900);
    assert_eq!(pick_all(&mut balancer, START, 0..900), before);

    balancer.set_backend(&0, 1, server(1)).unwrap();
    for n in (1000..10_000).step_by(3) {
        let _ = balancer.open(SECOND, &0, client(n));
        let _ = balancer.open(SECOND, &0, client(n));
        let _ = balancer.pick(SECOND, &0, client(n + 1));
        let _ = balancer.pick(SECOND, &0, udp_client(n + 2));
    }

    assert!(balancer.flow_counts(&0, &0).connections >= 900);
    assert_eq!(open_all(&mut balancer, 2 * SECOND, 0..900), before);
}

#[test]
fn a_forwarder_forgets_handshakes_that_do_not_complete() {
    let mut config = Config::default();
    config.handshake_timeout = Some(60 * SECOND);
    let mut balancer = balancer(config, Policy::Maglev, 1);
    open_all(&mut balancer, START, 0..10);
    pick_all(&mut balancer, SECOND, 0..3);

    balancer.handle_timeout(80 * SECOND);
    assert_eq!(balancer.flows_of(&0, &0), 3);
}

/// gobetween#251, styx#495: a new backend gets clients although it has never passed a check.
#[test]
fn a_backend_that_has_only_failed_gets_no_new_clients() {
    let mut balancer = balancer(Config::default(), Policy::RoundRobin, 2);
    let before = open_all(&mut balancer, START, 0..10);
    balancer.report(START, &0, &0, Outcome::Succeeded);
    balancer.report(START, &0, &1, Outcome::Failed);

    let new = open_all(&mut balancer, SECOND, 10..110);
    assert_eq!(new, [Verdict::Forward(0); 100]);
    let after = pick_all(&mut balancer, SECOND, 0..10);
    assert_eq!(after, before, "one failure resets no connection");
}

#[test]
fn a_backend_can_wait_for_its_first_check() {
    let mut config = Config::default();
    config.requires_check = true;
    let mut balancer = balancer(config, Policy::RoundRobin, 3);
    assert_eq!(balancer.open(START, &0, client(0)), Verdict::NoBackend);

    balancer.report(START, &0, &0, Outcome::Succeeded);
    balancer.report(START, &0, &1, Outcome::Failed);
    balancer.handle_timeout(60 * SECOND);

    let verdicts = open_all(&mut balancer, 60 * SECOND, 0..10);
    assert_eq!(verdicts, [Verdict::Forward(0); 10]);
}

/// envoy#2259, mosn#2077: the second attempt after a refused connection goes to the same backend.
#[test]
fn a_refused_connection_is_tried_once_at_each_backend() {
    for policy in POLICIES {
        let mut balancer = balancer(Config::default(), policy, 3);

        let mut tried = Vec::new();
        let mut verdict = balancer.open(START, &0, client(1));
        while let Verdict::Forward(backend) = verdict {
            assert!(!tried.contains(&backend), "{policy:?}");
            assert_eq!(balancer.pick(START, &0, client(1)), verdict);
            tried.push(backend);
            verdict = balancer.retry(START, &0, client(1), &tried);
        }

        assert_eq!(tried.len(), 3, "{policy:?}");
        assert_eq!(balancer.stats().flows, 0);
    }
}

#[test]
fn a_client_that_an_unchecked_backend_has_refused_gets_another_one() {
    for policy in POLICIES {
        let mut balancer = balancer(Config::default(), policy, 3);
        let first @ Verdict::Forward(backend) = balancer.open(SECOND, &0, client(1)) else {
            panic!("no backend");
        };

        balancer.report(SECOND, &0, &backend, Outcome::Failed);
        balancer.close(SECOND, client(1), Duration::ZERO);
        assert_ne!(balancer.open(SECOND, &0, client(1)), first, "{policy:?}");
    }
}

#[test]
fn draining_ends_although_a_udp_client_goes_on_sending() {
    let mut balancer = balancer(Config::default(), Policy::Maglev, 1);
    let _ = balancer.open(START, &0, client(0));
    let _ = balancer.pick(START, &0, udp_client(0));
    let counts = balancer.flow_counts(&0, &0);
    assert_eq!([counts.connections, counts.udp_flows], [1, 1]);

    balancer.set_backend(&0, 0, server(0).draining()).unwrap();
    balancer.set_backend(&0, 1, server(1)).unwrap();
    balancer.close(START, client(0), Duration::ZERO);
    for second in 0..=121 {
        let backend = u8::from(second > 120);
        let verdict = balancer.pick(second * SECOND, &0, udp_client(0));
        assert_eq!(verdict, Verdict::Forward(backend), "second {second}");
    }

    assert_eq!(balancer.flows_of(&0, &0), 0);
}

#[test]
fn each_expired_or_evicted_udp_flow_is_reported_once() {
    let mut config = Config::default();
    config.max_flows = 300;
    config.reports_expired = true;
    let mut balancer = balancer(config, Policy::Maglev, 2);
    for n in 0..400 {
        let _ = balancer.pick(START, &0, udp_client(n));
    }

    let mut expired = BTreeSet::new();
    while let Some(now) = balancer.poll_timeout() {
        assert!(now <= 131 * SECOND);
        balancer.handle_timeout(now);
        while let Some(flow) = balancer.poll_expired() {
            assert!(expired.insert(flow));
        }
        assert!(now > 120 * SECOND || expired.len() == 100);
    }

    assert_eq!(expired, (0..400).map(udp_client).collect());
}

#[test]
fn a_str_finds_a_string_id_in_every_call() {
    let mut balancer: Balancer<String, String> = Balancer::new(Config::default(), 42);
    balancer.set_service("web".into(), &[], AFFINITY).unwrap();
    balancer
        .set_backend("web", "first".into(), server(0))
        .unwrap();

    assert!(balancer.services().eq(["web"]));
    assert!(balancer.backends("web").eq([(&"first".into(), &server(0))]));
    assert_eq!(balancer.backend("web", "first"), Some(&server(0)));
    assert_eq!(balancer.policy("web"), Some(AFFINITY));
    assert_eq!(balancer.frontends("web"), Some(&[][..]));

    let first = Verdict::Forward("first".to_owned());
    assert_eq!(balancer.open(START, "web", client(0)), first);
    assert_eq!(balancer.retry(START, "web", client(0), &[]), first);
    assert_eq!(balancer.pick(START, "web", client(0)), first);
    assert_eq!(balancer.flow_counts("web", "first").connections, 1);
    assert_eq!(balancer.flows_of("web", "first"), 1);

    assert_eq!(balancer.health("web", "first"), Some(Health::Unchecked));
    balancer.report(START, "web", "first", Outcome::Failed);
    assert_eq!(balancer.health("web", "first"), Some(Health::Failed));
    balancer.handle_timeout(30 * SECOND);
    assert_eq!(balancer.health("web", "first"), Some(Health::OnTrial));
    balancer.report(30 * SECOND, "web", "first", Outcome::Succeeded);
    assert_eq!(balancer.health("web", "first"), Some(Health::Healthy));

    balancer.remove_backend("web", "first");
    assert_eq!(balancer.health("web", "first"), None);
    balancer.remove_service("web");
    assert_eq!(balancer.services().count(), 0);
}

/// The configuration of a packet forwarder that waits for as long as Linux repeats a SYN.
fn forwarder() -> Config {
    let mut config = Config::default();
    config.handshake_timeout = Some(130 * SECOND);
    config
}

fn balancer(config: Config, policy: Policy, backends: u8) -> Balancer<u8, u8> {
    let mut balancer = Balancer::new(config, 42);
    balancer.set_service(0, &[], policy).unwrap();
    for id in 0..backends {
        balancer.set_backend(&0, id, server(id)).unwrap();
    }
    balancer
}

fn open_all(
    balancer: &mut Balancer<u8, u8>,
    now: Duration,
    clients: Range<u32>,
) -> Vec<Verdict<u8>> {
    clients.map(|n| balancer.open(now, &0, client(n))).collect()
}

fn pick_all(
    balancer: &mut Balancer<u8, u8>,
    now: Duration,
    clients: Range<u32>,
) -> Vec<Verdict<u8>> {
    clients.map(|n| balancer.pick(now, &0, client(n))).collect()
}

fn server(id: u8) -> Backend {
    Backend::new(([10, 0, 0, id + 2], 80).into())
}

fn client(n: u32) -> Flow {
    let address = (0xc612_0000 + n).to_be_bytes();
    Flow::tcp((address, 40_000).into(), ([192, 0, 2, 1], 80).into())
}

fn udp_client(n: u32) -> Flow {
    Flow::udp(client(n).source, client(n).destination)
}
