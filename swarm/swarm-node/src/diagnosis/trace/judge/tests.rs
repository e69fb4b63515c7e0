//! Each test changes the evidence of a healthy connection: from `web.1` on `a`, through a virtual
//! IP, to `db.1` on `a` and `db.2` on `b`.

use std::net::SocketAddr;

use swarm_state::{NetworkId, NodeId, TaskId, spec::Protocol};

use super::Evidence;
use crate::diagnosis::trace::{
    Outcome, Remedy, Step, StepKind,
    path::{Backend, BackendService, Path, Route},
    probe::{Attempt, Direction, Filter, FullSizePing, Inspection, Namespace, Reply},
    source::Source,
    workload::{Host, Workload, WorkloadKind},
};

#[test]
fn a_healthy_connection_passes_all_steps() {
    let steps = healthy().judge();

    assert!(
        steps.iter().all(|it| it.outcome == Outcome::Ok),
        "{steps:#?}"
    );
    assert_eq!(steps.len(), 7);
    assert!(steps[0].observed.ends_with("which is db.1 on a"));
}

#[test]
fn one_unreachable_backend_fails_although_the_virtual_ip_has_answered() {
    let mut evidence = healthy();
    lose_request(&mut evidence);

    let step = failure(&evidence, StepKind::Reply);
    assert_eq!(step.observed, "db.2 on b: no answer");
}

#[test]
fn a_backend_that_is_not_ready_may_fail() {
    let mut evidence = healthy();
    lose_request(&mut evidence);
    inspection(&mut evidence, 'a').ready.remove(&task(2));

    assert!(!evidence.judge().iter().any(Step::has_failed));
}

#[test]
fn the_arrival_of_the_request_tells_the_direction_in_which_a_tunnel_is_blocked() {
    let mut evidence = healthy();
    inspection(&mut evidence, 'a')
        .echoes
        .insert(node('b'), false);

    evidence.attempts[2].reply = Reply::TimedOut;
    let observed = failure(&evidence, StepKind::Tunnel).observed;
    assert!(observed.contains("from b to 4789/udp of a"), "{observed}");

    lose_request(&mut evidence);
    let observed = failure(&evidence, StepKind::Tunnel).observed;
    assert!(observed.contains("from a to 4789/udp of b"), "{observed}");
}

#[test]
fn a_node_that_does_not_answer_matters_only_if_its_backend_fails() {
    let mut evidence = healthy();
    evidence.inspections.remove(&node('b'));
    assert!(!evidence.judge().iter().any(Step::has_failed));

    evidence.attempts[2].reply = Reply::TimedOut;
    assert_eq!(failure(&evidence, StepKind::Tunnel).node.unwrap(), "b");
}

#[test]
fn a_connection_fails_if_only_small_packets_pass() {
    let mut evidence = healthy();
    evidence.attempts[2].full_size.as_mut().unwrap().is_answered = false;

    failure(&evidence, StepKind::Mtu);
}

#[test]
fn a_firewall_is_blamed_only_for_a_packet_that_it_filters() {
    let mut evidence = healthy();
    namespace(&mut evidence).filters.push(filter("input"));
    assert!(!evidence.judge().iter().any(Step::has_failed));

    // The request has passed it.
    evidence.attempts[2].reply = Reply::TimedOut;
    failure(&evidence, StepKind::Reply);

    lose_request(&mut evidence);
    assert_eq!(
        command(&evidence, StepKind::Firewall),
        "swarm-bin enter db.2 -- nft insert rule inet own input tcp dport 5432 accept"
    );
}

#[test]
fn a_task_cannot_put_its_own_commands_into_a_remedy() {
    let mut evidence = healthy();
    lose_request(&mut evidence);
    namespace(&mut evidence).filters.push(filter("x; reboot"));

    assert!(!command(&evidence, StepKind::Firewall).contains("reboot"));
}

#[test]
fn a_missing_socket_is_described_by_those_that_exist() {
    for (socket, expected) in [
        ("127.0.0.1:5432", "listens only on loopback"),
        ("10.0.9.3:5432", "listens only at 10.0.9.3:5432"),
        ("0.0.0.0:3306", "but on 3306/tcp; 1 of 2 backends"),
    ] {
        let mut evidence = healthy();
        evidence.attempts[2].reply = Reply::Refused;
        namespace(&mut evidence).sockets = vec![(Protocol::Tcp, addr(socket))];
        namespace(&mut evidence).filters.push(filter("input"));

        let observed = failure(&evidence, StepKind::Socket).observed;
        assert!(observed.contains(expected), "{observed}");
    }
}

#[test]
fn a_datagram_that_arrives_at_a_socket_needs_no_answer() {
    let mut evidence = healthy();
    evidence.path.destination.protocol = Protocol::Udp;
    evidence.attempts[2].reply = Reply::TimedOut;
    namespace(&mut evidence).arrivals.insert(2, false);
    failure(&evidence, StepKind::Socket);

    namespace(&mut evidence).sockets = vec![(Protocol::Udp, addr("[::]:5432"))];
    assert!(!evidence.judge().iter().any(Step::has_failed));
}

#[test]
fn a_backend_that_is_ready_only_on_its_own_node_points_to_the_gossip() {
    let mut evidence = healthy();
    inspection(&mut evidence, 'a').ready.clear();

    let remedy = failure(&evidence, StepKind::Backend).remedy.unwrap();
    assert!(remedy.contains("7946"), "{remedy}");
}

#[test]
fn a_backend_that_is_not_ready_points_to_its_node_if_that_does_not_answer() {
    let mut evidence = healthy();
    inspection(&mut evidence, 'a').ready.clear();
    evidence.inspections.remove(&node('b'));

    let remedy = failure(&evidence, StepKind::Backend).remedy.unwrap();
    assert!(remedy.starts_with("Check that b and"), "{remedy}");
}

fn healthy() -> Evidence {
    let backends = [(1, 'a'), (2, 'b')].map(|(slot, host)| Backend {
        workload: workload("db", slot, host),
        addr: Some(addr(&format!("10.0.1.{slot}:5432"))),
    });
    let path = Path {
        source: Source {
            term: "web".to_owned(),
            host: host('a'),
            workload: Some(workload("web", 9, 'a')),
            client: None,
        },
        destination: "db:5432".parse().unwrap(),
        addr: addr("10.0.1.100:5432"),
        route: Route::Vip {
            network: NetworkId::from_random([0; 16]),
            name: "back".to_owned(),
        },
        entry: host('a'),
        backends: backends.to_vec(),
        omitted: 0,
        target_port: 5432,
        service: Some(BackendService {
            name: "db".to_owned(),
            ports: Vec::new(),
            absence: (String::new(), Remedy::advice("")),
            listen_everywhere: None,
        }),
        vxlan_port: 4789,
        restriction: None,
        denial: None,
    };

    // The client port of an attempt is its index.
    let attempts = (0..).zip(path.targets()).map(|(client_port, it)| Attempt {
        to: it.addr,
        client_port,
        reply: Reply::Answered { micros: 100 },
        tracked_to: backends[usize::from(client_port == 2)].addr,
        full_size: it.is_pinged.then_some(FullSizePing {
            bytes: 1450,
            is_answered: true,
        }),
    });

    let inspections = [(1, 'a'), (2, 'b')].map(|(slot, host)| {
        let namespace = Namespace {
            sockets: vec![(Protocol::Tcp, addr("0.0.0.0:5432"))],
            arrivals: [(u16::from(slot), true)].into(),
            filters: Vec::new(),
        };
        let inspection = Inspection {
            namespaces: [(task(slot), namespace)].into(),
            echoes: [(node('b'), true)].into(),
            ready: [task(1), task(2)].into(),
            ..Inspection::default()
        };
        (node(host), inspection)
    });

    Evidence {
        attempts: attempts.collect(),
        inspections: inspections.into(),
        path,
    }
}

/// The connection to `db.2` times out, and leaves no conntrack entry there.
fn lose_request(evidence: &mut Evidence) {
    evidence.attempts[2].reply = Reply::TimedOut;
    namespace(evidence).arrivals.clear();
}

/// The last step, which must have failed and be of this kind.
#[track_caller]
fn failure(evidence: &Evidence, kind: StepKind) -> Step {
    let step = evidence.judge().pop().unwrap();
    assert_eq!(
        (step.kind, step.outcome),
        (kind, Outcome::Failed),
        "{step:?}"
    );
    step
}

#[track_caller]
fn command(evidence: &Evidence, kind: StepKind) -> String {
    let remedy = failure(evidence, kind).remedy.unwrap();
    remedy.lines().nth(1).unwrap().to_owned()
}

fn inspection(evidence: &mut Evidence, host: char) -> &mut Inspection {
    evidence.inspections.get_mut(&node(host)).unwrap()
}

/// That of `db.2`.
fn namespace(evidence: &mut Evidence) -> &mut Namespace {
    let namespaces = &mut inspection(evidence, 'b').namespaces;
    namespaces.get_mut(&task(2)).unwrap()
}

fn filter(chain: &str) -> Filter {
    Filter {
        direction: Direction::Input,
        family: "inet".to_owned(),
        table: "own".to_owned(),
        chain: chain.to_owned(),
        is_legacy: false,
    }
}

fn workload(service: &str, slot: u8, name_of_host: char) -> Workload {
    Workload {
        id: task(slot),
        name: format!("{service}.{slot}"),
        host: host(name_of_host),
        service: None,
        networks: Vec::new(),
        kind: WorkloadKind::Task,
    }
}

fn host(name: char) -> Host {
    Host {
        id: node(name),
        name: name.to_string(),
        addr: Some([192, 0, 2, name as u8].into()),
        vtep: Some([192, 0, 2, name as u8].into()),
    }
}

fn node(name: char) -> NodeId {
    NodeId::from_random([name as u8; 16])
}

fn task(slot: u8) -> TaskId {
    TaskId::from_random([slot; 16])
}

fn addr(text: &str) -> SocketAddr {
    text.parse().unwrap()
}
