//! A proxy calls `open` and `close`, and stops a draining backend once `flows_of` is 0.

use std::time::Duration;

use overlay_lb::{Backend, Balancer, Config, Flow, Outcome, Policy, Protocol, Verdict};

#[test]
fn a_connection_counts_until_it_is_closed() {
    for protocol in [Protocol::Tcp, Protocol::Sctp] {
        let flow = Flow::new(protocol, client(0).source, client(0).destination);
        let mut proxy = proxy(Policy::Maglev, 100);
        assert_eq!(proxy.open(START, "db", flow), Verdict::Forward(0));
        proxy.set_backend("db", 0, server(0).draining()).unwrap();

        for days in 1..=3 {
            proxy.handle_timeout(days * DAY);
            assert_eq!(proxy.flows_of("db", &0), 1, "after {days} days");
            assert_eq!(proxy.pick(days * DAY, "db", flow), Verdict::Forward(0));
        }

        proxy.close(3 * DAY, flow, Duration::ZERO);
        assert_eq!(proxy.flows_of("db", &0), 0);
        assert_eq!(proxy.stats().flows, 0);
    }
}

#[test]
fn at_the_limit_a_new_connection_is_refused_and_none_is_forgotten() {
    let mut proxy = proxy(Policy::Maglev, 10);
    for n in 0..10 {
        assert_eq!(proxy.open(START, "db", client(n)), Verdict::Forward(0));
    }

    assert_eq!(proxy.open(START, "db", client(10)), Verdict::NoBackend);
    assert_eq!(proxy.flows_of("db", &0), 10);
    assert_eq!(proxy.stats().refused, 1);
    assert_eq!(
        proxy.retry(START, "db", client(0), &[]),
        Verdict::Forward(0)
    );

    proxy.close(START, client(0), Duration::ZERO);
    assert_eq!(proxy.open(START, "db", client(10)), Verdict::Forward(0));
}

#[test]
fn a_udp_flood_evicts_no_connection() {
    let mut proxy = proxy(Policy::Maglev, 100);
    for n in 0..50 {
        assert_eq!(proxy.open(START, "db", client(n)), Verdict::Forward(0));
    }

    // By now the connections have been silent for longer than the datagrams will last.
    let now = Duration::from_secs(7_400);
    for n in 0..1000 {
        assert_eq!(proxy.pick(now, "db", udp_client(n)), Verdict::Forward(0));
    }

    assert_eq!(proxy.flow_counts("db", &0).connections, 50);
}

/// The client reconnects from the same port before the proxy has finished with its old connection.
#[test]
fn a_late_close_does_not_end_the_next_connection_from_the_same_port() {
    for (drains, second) in [(false, 0), (true, 1)] {
        let mut proxy = proxy(Policy::LeastConnections, 100);
        assert_eq!(proxy.open(START, "db", client(0)), Verdict::Forward(0));
        proxy.set_backend("db", 1, server(1)).unwrap();
        if drains {
            proxy.set_backend("db", 0, server(0).draining()).unwrap();
        }

        assert_eq!(proxy.open(START, "db", client(0)), Verdict::Forward(second));
        assert_eq!(proxy.stats().flows, 2);

        proxy.close(START, client(0), MINUTE);
        assert_eq!(proxy.flows_of("db", &second), 1);
        assert_eq!(proxy.stats().flows, 1);

        proxy.close(START, client(0), Duration::ZERO);
        assert_eq!(proxy.stats().flows, 0);
    }
}

#[test]
fn a_retried_connection_counts_at_its_new_backend() {
    let mut proxy = proxy(Policy::Maglev, 100);
    assert_eq!(proxy.open(START, "db", client(0)), Verdict::Forward(0));
    proxy.set_backend("db", 1, server(1)).unwrap();
    assert_eq!(
        proxy.retry(START, "db", client(0), &[0]),
        Verdict::Forward(1)
    );

    proxy.handle_timeout(DAY);
    assert_eq!([0, 1].map(|id| proxy.flows_of("db", &id)), [0, 1]);
}

#[test]
fn a_connection_counts_if_its_failed_attempt_was_closed_before_the_retry() {
    let mut proxy = proxy(Policy::Maglev, 100);
    assert_eq!(proxy.open(START, "db", client(0)), Verdict::Forward(0));
    proxy.close(START, client(0), Duration::ZERO);
    assert_eq!(
        proxy.retry(START, "db", client(0), &[0]),
        Verdict::NoBackend
    );
    assert_eq!(
        proxy.retry(START, "db", client(0), &[]),
        Verdict::Forward(0)
    );

    proxy.handle_timeout(DAY);
    assert_eq!(proxy.flows_of("db", &0), 1);
}

#[test]
fn a_connection_counts_although_its_backend_has_changed_or_failed() {
    let mut proxy = proxy(Policy::Maglev, 100);
    assert_eq!(proxy.open(START, "db", client(0)), Verdict::Forward(0));

    proxy
        .set_backend("db", 0, server(7).with_weight(2))
        .unwrap();
    proxy.set_backend("db", 1, server(1)).unwrap();
    proxy.set_service("db", &[], Policy::RoundRobin).unwrap();
    for _ in 0..3 {
        proxy.report(START, "db", &0, Outcome::Failed);
    }

    assert_eq!(proxy.pick(START, "db", client(0)), Verdict::Reset);
    assert_eq!(proxy.flows_of("db", &0), 1, "the proxy has yet to close it");
}

/// Service discovery loses a server for a moment, which the proxy's sockets do not notice.
#[test]
fn a_connection_counts_although_its_backend_or_service_was_removed() {
    let mut proxy = proxy(Policy::Maglev, 100);
    assert_eq!(proxy.open(START, "db", client(0)), Verdict::Forward(0));

    proxy.remove_backend("db", &0);
    assert_eq!(proxy.flows_of("db", &0), 1);

    proxy.set_backend("db", 1, server(1).draining()).unwrap();
    proxy.set_backend("db", 0, server(0)).unwrap();
    assert_eq!(proxy.open(START, "db", client(1)), Verdict::Forward(0));
    assert_eq!([0, 1].map(|id| proxy.flows_of("db", &id)), [2, 0]);

    proxy.remove_service("db");
    assert_eq!(proxy.flows_of("db", &0), 2);
    assert_eq!(proxy.flows_of("web", &0), 0);

    for (n, left) in [(0, 1), (1, 0)] {
        proxy.close(START, client(n), Duration::ZERO);
        assert_eq!(proxy.flows_of("db", &0), left);
    }
}

#[test]
fn least_connections_remembers_old_connections() {
    let mut proxy = proxy(Policy::LeastConnections, 100);
    for n in 0..10 {
        assert_eq!(proxy.open(START, "db", client(n)), Verdict::Forward(0));
    }

    proxy.set_backend("db", 1, server(1)).unwrap();
    proxy.handle_timeout(DAY);
    for n in 10..20 {
        assert_eq!(proxy.open(DAY, "db", client(n)), Verdict::Forward(1));
    }
}

#[test]
fn flows_that_nobody_closes_still_expire() {
    let mut proxy = proxy(Policy::Maglev, 100);
    assert_eq!(proxy.open(START, "db", udp_client(0)), Verdict::Forward(0));
    assert_eq!(proxy.pick(START, "db", client(0)), Verdict::Forward(0));
    assert_eq!(
        proxy.retry(START, "db", client(0), &[]),
        Verdict::Forward(0)
    );

    proxy.handle_timeout(DAY);
    assert_eq!(proxy.flows_of("db", &0), 0);
}

/// A balancer with the service `db` and its backend 0.
fn proxy(policy: Policy, max_flows: usize) -> Balancer<&'static str, u8> {
    let mut config = Config::default();
    config.max_flows = max_flows;

    let mut proxy = Balancer::new(config, 42);
    proxy.set_service("db", &[], policy).unwrap();
    proxy.set_backend("db", 0, server(0)).unwrap();
    proxy
}

fn server(id: u8) -> Backend {
    Backend::new(([10, 0, 0, id + 2], 5432).into())
}

fn client(n: u16) -> Flow {
    let source = ([198, 51, 100, 7], 40_000 + n);
    Flow::tcp(source.into(), ([192, 0, 2, 1], 5432).into())
}

fn udp_client(n: u16) -> Flow {
    Flow::udp(client(n).source, client(n).destination)
}

const START: Duration = Duration::ZERO;
const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
