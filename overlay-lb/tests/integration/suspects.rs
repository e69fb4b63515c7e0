//! Tasks on a node that may have failed.

use std::net::IpAddr;

use overlay_lb::Protocol;
use overlay_lb::swarm::dns::{Answer, Kind, Question, answer};
use overlay_lb::swarm::{Endpoint, Phase, PublishedPort, View};

#[test]
fn a_suspect_yields_to_other_tasks_but_keeps_its_own_name() {
    let view = View::new([task(1, Phase::Ready, true), task(2, Phase::Ready, false)]);

    assert_same_backends(&view, &View::new([task(2, Phase::Ready, false)]));
    assert_eq!(
        lookup(&view, "1.web"),
        lookup(&View::new([task(1, Phase::Ready, false)]), "1.web")
    );
}

#[test]
fn the_last_ready_tasks_serve_although_they_are_suspected() {
    let [suspected, trusted] = [true, false].map(|is_suspected| {
        View::new([
            task(1, Phase::Ready, is_suspected),
            task(2, Phase::Ready, is_suspected),
            task(3, Phase::Starting, false),
            task(4, Phase::Discoverable, false),
            task(5, Phase::Draining, false),
        ])
    });
    assert_same_backends(&suspected, &trusted);
}

fn assert_same_backends(view: &View, expected: &View) {
    assert_eq!(
        view.virtual_ip(addr(100)).unwrap(),
        expected.virtual_ip(addr(100)).unwrap()
    );
    assert_eq!(
        view.port_table(PORT.key()).unwrap(),
        expected.port_table(PORT.key()).unwrap()
    );
    for name in ["web", "tasks.web"] {
        assert_eq!(lookup(view, name), lookup(expected, name));
    }
}

fn lookup(view: &View, name: &str) -> Answer {
    answer(&[view], Question::new(name, Kind::A))
}

fn task(slot: u8, phase: Phase, is_suspected: bool) -> Endpoint {
    let mut task = Endpoint::new(format!("t{slot}"), format!("n{slot}"), phase);
    task.service_id = "s1".into();
    task.service_name = "web".into();
    task.container_name = format!("web.{slot}.t{slot}");
    task.addresses = vec![addr(slot)];
    task.vips = vec![addr(100)];
    task.ports = vec![PORT];
    task.is_suspected = is_suspected;
    task
}

fn addr(host: u8) -> IpAddr {
    [10, 0, 1, host].into()
}

const PORT: PublishedPort = PublishedPort::new(Protocol::Tcp, 8080, 80);
