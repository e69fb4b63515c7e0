//! Each test changes the evidence of a healthy connection: from `web.1` on `a`, through a virtual
//! IP, to `db.1` on `a` and `db.2` on `b`.

use std::net::SocketAddr;

use swarm_state::{NetworkId, NodeId, TaskId, spec::Protocol};

use super::Evidence;
use crate::trace::{
    Checkpoint, Direction, Outcome, Remedy, Step, StepKind,
    path::{Backend, BackendService, Path, Route},
    probe::{
        Attempt, Filter, Inspection, Namespace, PacketId, PacketKind, ProbeReply, Recording,
        Sighting, Tap,
    },
    source::Source,
    workload::{Host, Workload, WorkloadKind},
};

#[test]
fn a_healthy_connection_passes_all_steps() {
    let steps = healthy().judge();

    assert!(
        steps.iter().all(|step| step.outcome == Outcome::Ok),
        "{steps:#?}"
    );
    assert_eq!(steps.len(), 5);
    assert!(steps[0].observed.ends_with("arrived at db.1 on a"));
}

#[test]
fn one_unreachable_backend_fails_although_the_virtual_ip_has_answered() {
    let mut evidence = healthy();
    lose_request(&mut evidence);

    let step = failure(&evidence, StepKind::Request);
    assert!(
        step.observed
            .contains("not at the socket layer of db.2 on b"),
        "{step:?}"
    );
}

#[test]
fn a_backend_that_is_not_ready_may_fail() {
    let mut evidence = healthy();
    lose_request(&mut evidence);
    inspection(&mut evidence, 'a').ready.remove(&task(2));

    assert!(!evidence.judge().iter().any(Step::has_failed));
}

#[test]
fn a_loss_is_located_at_its_hop_and_has_no_cause_without_evidence() {
    use Checkpoint::*;
    let there = [
        ClientSocket,
        ClientInterface,
        EntryTunnel,
        ServerTunnel,
        ServerInterface,
        ServerSocket,
    ];
    let round_trip = Vec::from_iter(there.iter().chain(there.iter().rev().skip(1)).copied());

    for seen in 0..10 {
        let mut evidence = healthy();
        lose_after(&mut evidence, PacketKind::Opening, seen);

        let step = failure(
            &evidence,
            if seen < 5 {
                StepKind::Request
            } else {
                StepKind::Reply
            },
        );
        let loss = step.loss.unwrap();
        assert_eq!(
            [loss.last_seen, loss.first_missed],
            round_trip[seen..seen + 2]
        );
        assert_eq!(step.cause, None);
    }
}

#[test]
fn a_counter_is_a_cause_only_at_the_hop_of_the_loss() {
    for (seen, cause) in [(2, None), (3, Some("corruption")), (4, None)] {
        let mut evidence = healthy();
        recording(&mut evidence, 'b', None)
            .drops
            .insert("UdpInCsumErrors".to_owned(), 9);
        lose_after(&mut evidence, PacketKind::Opening, seen);

        assert_eq!(
            failure(&evidence, StepKind::Request).cause.as_deref(),
            cause
        );
    }
}

#[test]
fn a_handshake_that_needed_a_second_syn_is_a_loss_but_a_slow_one_is_not() {
    let mut evidence = healthy();
    set_reply(&mut evidence, ProbeReply::Answered { micros: 1_100_000 });
    assert!(!evidence.judge().iter().any(Step::has_failed));

    for ((_, tap), sighting) in &mut recording(&mut evidence, 'a', Some(9)).sightings {
        sighting.count += u8::from(*tap == Tap::Out);
    }
    assert_eq!(
        failure(&evidence, StepKind::Request)
            .loss
            .unwrap()
            .first_missed,
        Checkpoint::EntryTunnel
    );
}

#[test]
fn a_late_echo_is_no_loss_wherever_it_vanishes() {
    for seen in 1..10 {
        let mut evidence = healthy();
        lose_after(&mut evidence, PacketKind::FullSizeEcho, seen);

        let inspections = evidence.inspections.values_mut();
        for (_, recording) in inspections.flat_map(|inspection| &mut inspection.recordings) {
            for ((packet, _), sighting) in &mut recording.sightings {
                sighting.is_late = packet.kind == PacketKind::FullSizeEcho;
            }
        }

        let step = evidence.judge().pop().unwrap();
        assert_eq!(step.outcome, Outcome::Warning, "{step:?}");
        assert!(step.observed.contains("1 arrived after"), "{step:?}");
    }
}

#[test]
fn a_node_that_does_not_answer_matters_only_if_its_backend_fails() {
    let mut evidence = healthy();
    evidence.inspections.remove(&node('b'));
    assert!(!evidence.judge().iter().any(Step::has_failed));

    let mut evidence = healthy();
    lose_request(&mut evidence);
    evidence.inspections.remove(&node('b'));
    let remedy = failure(&evidence, StepKind::Request).remedy.unwrap();
    assert!(remedy.contains("Check that b and"), "{remedy}");
}

#[test]
fn a_connection_fails_if_only_small_packets_pass() {
    let mut evidence = healthy();
    lose_after(&mut evidence, PacketKind::FullSizeEcho, 2);

    assert!(
        failure(&evidence, StepKind::Request)
            .observed
            .contains("small packets got through")
    );
}

#[test]
fn a_firewall_is_suspected_only_for_a_packet_that_it_filters() {
    let mut evidence = healthy();
    namespace(&mut evidence).filters.push(filter("input"));
    assert!(!evidence.judge().iter().any(Step::has_failed));

    // The request has passed it.
    lose_after(&mut evidence, PacketKind::Opening, 5);
    assert!(
        !failure(&evidence, StepKind::Reply)
            .remedy
            .unwrap()
            .contains("firewall")
    );

    lose_request(&mut evidence);
    assert_eq!(
        command(&evidence, StepKind::Request),
        "nsenter --net=NETNS_OF_db.2 nft insert rule inet own input tcp dport 5432 accept"
    );
}

#[test]
fn a_task_cannot_put_its_own_commands_into_a_remedy() {
    let mut evidence = healthy();
    lose_request(&mut evidence);
    namespace(&mut evidence).filters.push(filter("x; reboot"));

    assert!(!command(&evidence, StepKind::Request).contains("reboot"));
}

#[test]
fn a_missing_socket_is_described_by_those_that_exist() {
    for (socket, expected) in [
        ("127.0.0.1:5432", "listens only on loopback"),
        ("10.0.9.3:5432", "listens only at 10.0.9.3:5432"),
        ("0.0.0.0:3306", "but on 3306/tcp; 1 of 2 backends"),
    ] {
        let mut evidence = healthy();
        set_reply(&mut evidence, ProbeReply::Refused);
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
    lose_after(&mut evidence, PacketKind::Opening, 5);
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
        receivers: Vec::new(),
        target_port: 5432,
        service: Some(BackendService {
            name: "db".to_owned(),
            ports: Vec::new(),
            absence: (String::new(), Remedy::advice("")),
            listen_everywhere: None,
        }),
        vxlan_port: 4789,
        is_encrypted: false,
        restriction: None,
        denial: None,
    };

    // The client port of an attempt is its index.
    let targets = [path.addr, addr("10.0.1.1:5432"), addr("10.0.1.2:5432")];
    let attempts = (0..).zip(targets).map(|(client_port, to)| Attempt {
        to,
        client_port,
        replies: KINDS
            .map(|kind| (kind, ProbeReply::Answered { micros: 100 }))
            .into(),
    });

    let inspections = [(1, 'a'), (2, 'b')].map(|(slot, host)| {
        let namespace = Namespace {
            sockets: vec![(Protocol::Tcp, addr("0.0.0.0:5432"))],

            filters: Vec::new(),
        };
        let inspection = Inspection {
            namespaces: [(task(slot), namespace)].into(),
            recordings: [None, Some(task(slot)), Some(task(9))]
                .map(|namespace| (namespace, Recording::default()))
                .into(),
            ready: [task(1), task(2)].into(),
            ..Inspection::default()
        };
        (node(host), inspection)
    });

    let mut evidence = Evidence {
        attempts: attempts.collect(),
        inspections: inspections.into(),
        examinations: Vec::new(),
        path,
    };
    for port in 0..3 {
        for kind in KINDS {
            record(&mut evidence, port, kind, 10);
        }
    }
    evidence
}

const KINDS: [PacketKind; 2] = [PacketKind::Opening, PacketKind::FullSizeEcho];

/// Records a packet at the first `seen` taps of its round trip, and at no others.
fn record(evidence: &mut Evidence, port: u16, kind: PacketKind, seen: usize) {
    let client = ('a', Some(9));
    let server = if port == 2 {
        ('b', Some(2))
    } else {
        ('a', Some(1))
    };
    let legs = [
        (Direction::Request, client, server),
        (Direction::Reply, server, client),
    ];
    let taps = legs.into_iter().flat_map(|(direction, from, to)| {
        let taps = [
            (from, Tap::Out),
            ((from.0, None), Tap::TunnelOut),
            ((to.0, None), Tap::TunnelIn),
            (to, Tap::In),
            (to, Tap::Delivered),
        ];
        taps.map(|(place, tap)| {
            (
                place,
                (
                    PacketId {
                        port,
                        kind,
                        direction,
                    },
                    tap,
                ),
            )
        })
    });

    for (index, ((host, slot), key)) in taps.enumerate() {
        let sightings = &mut recording(evidence, host, slot).sightings;
        sightings.retain(|sighting| sighting.0 != key);
        sightings.extend((index < seen).then_some((
            key,
            Sighting {
                count: 1,
                is_late: false,
                header: None,
            },
        )));
        sightings.sort_by_key(|sighting| sighting.0);
    }
}

/// Loses a packet of the flow to `db.2`.
fn lose_after(evidence: &mut Evidence, kind: PacketKind, seen: usize) {
    evidence.attempts[2]
        .replies
        .insert(kind, ProbeReply::TimedOut);
    record(evidence, 2, kind, seen);
}

/// The SYN reaches the interface of `db.2`, but not its socket.
fn lose_request(evidence: &mut Evidence) {
    lose_after(evidence, PacketKind::Opening, 4);
}

fn set_reply(evidence: &mut Evidence, reply: ProbeReply) {
    evidence.attempts[2]
        .replies
        .insert(PacketKind::Opening, reply);
}

fn recording(evidence: &mut Evidence, host: char, slot: Option<u8>) -> &mut Recording {
    &mut inspection(evidence, host)
        .recordings
        .iter_mut()
        .find(|recording| recording.0 == slot.map(task))
        .unwrap()
        .1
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

/// The namespace of `db.2`.
fn namespace(evidence: &mut Evidence) -> &mut Namespace {
    let namespaces = &mut inspection(evidence, 'b').namespaces;
    namespaces.get_mut(&task(2)).unwrap()
}

fn filter(chain: &str) -> Filter {
    Filter {
        is_inbound: true,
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
