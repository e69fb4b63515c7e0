//! The verdicts on other nodes, without a network.

use std::time::{Duration, Instant};

use swarm_state::worker::{GossipMember, HostAnswer, Liveness, PeerState};
use swarm_state::{AssignedNode, Assignment, NodeId, assignment};

use crate::support::World;

#[test]
fn a_host_is_checked_from_the_suspicion_on_and_fails_only_with_its_daemon() {
    let (assignment, peer) = two_nodes();
    let (mut liveness, now) = (Liveness::default(), Instant::now());
    let mut member = GossipMember {
        is_up: true,
        ..dead(peer)
    };
    liveness.set_nodes(now, &assignment, &[member]);
    assert_eq!(liveness.poll_timeout(), None);

    member.is_suspected = true;
    liveness.set_nodes(now, &assignment, &[member]);
    assert_eq!(liveness.poll_check(now).unwrap().node, peer);
    liveness.handle_answer(now, peer, HostAnswer::Silence);
    assert!(liveness.absent_members().gets_traffic(peer));

    liveness.set_nodes(now, &assignment, &[dead(peer)]);
    assert_eq!(liveness.absent_members().state(peer), PeerState::Silent);
}

#[test]
fn a_restart_does_not_give_a_silent_host_its_traffic_back() {
    let (assignment, peer) = two_nodes();
    let now = Instant::now();
    let mut liveness = Liveness::resume(now, [peer]);

    for members in [&[][..], &[dead(peer)]] {
        liveness.set_nodes(now, &assignment, members);
        assert!(!liveness.absent_members().gets_traffic(peer));
    }

    liveness.handle_answer(now, peer, HostAnswer::Echo(Duration::ZERO));
    assert!(liveness.absent_members().gets_traffic(peer));
}

#[test]
fn a_host_without_its_rules_loses_its_traffic_but_is_silent_only_once_it_was_silent() {
    let (assignment, peer) = two_nodes();
    let (mut liveness, now) = (Liveness::default(), Instant::now());
    liveness.set_nodes(now, &assignment, &[dead(peer)]);

    for (answer, gets_traffic, is_silent) in [
        (HostAnswer::NotForwarding, false, false),
        (HostAnswer::Echo(Duration::ZERO), true, false),
        (HostAnswer::Silence, false, true),
        (HostAnswer::NotForwarding, false, true),
    ] {
        liveness.handle_answer(now, peer, answer);
        let absent = liveness.absent_members();
        assert_eq!(absent.gets_traffic(peer), gets_traffic, "{answer:?}");
        assert_eq!(
            absent.state(peer) == PeerState::Silent,
            is_silent,
            "{answer:?}"
        );
    }
}

#[test]
fn only_an_echo_brings_a_silent_host_back() {
    let (assignment, peer) = two_nodes();
    let (mut liveness, mut now) = (Liveness::default(), Instant::now());
    liveness.set_nodes(now, &assignment, &[dead(peer)]);

    for (answer, gets_traffic) in [
        (HostAnswer::Connection(Duration::ZERO), true),
        (HostAnswer::Silence, false),
        (HostAnswer::Connection(Duration::ZERO), false),
        (HostAnswer::Echo(Duration::ZERO), true),
    ] {
        assert_eq!(liveness.poll_check(now).unwrap().node, peer);
        liveness.handle_answer(now, peer, answer);
        assert_eq!(liveness.absent_members().gets_traffic(peer), gets_traffic);
        now += Duration::from_secs(1);
    }
}

#[test]
fn a_silent_node_that_the_gossip_has_never_seen_gets_no_traffic_but_is_not_dead() {
    let (assignment, peer) = two_nodes();
    let (mut liveness, now) = (Liveness::default(), Instant::now());
    liveness.set_nodes(now, &assignment, &[]);
    liveness.handle_answer(now, peer, HostAnswer::Silence);

    let absent = liveness.absent_members();
    assert_eq!(absent.state(peer), PeerState::Unreachable);
}

#[test]
fn a_silent_node_is_not_dead_while_another_manager_reaches_it() {
    let (assignment, peer) = two_nodes();
    let (mut liveness, now) = (Liveness::default(), Instant::now());
    liveness.set_nodes(now, &assignment, &[dead(peer)]);

    liveness.handle_report(now, peer);
    liveness.handle_answer(now, peer, HostAnswer::Silence);
    assert_eq!(
        liveness.absent_members().state(peer),
        PeerState::Unreachable
    );

    liveness.handle_answer(now + Duration::from_secs(1), peer, HostAnswer::Silence);
    assert_eq!(liveness.absent_members().state(peer), PeerState::Silent);
}

#[test]
fn a_late_answer_outweighs_a_running_check_and_extends_the_next() {
    let (assignment, peer) = two_nodes();
    let second = Duration::from_secs(1);

    for late in [HostAnswer::Echo, HostAnswer::Connection] {
        let (mut liveness, now) = (Liveness::default(), Instant::now());
        liveness.set_nodes(now, &assignment, &[dead(peer)]);
        liveness.handle_answer(now, peer, HostAnswer::Silence);

        let now = now + second * 2;
        assert!(liveness.poll_check(now).is_some());
        liveness.handle_late_answer(now, peer, late(second * 2));
        liveness.handle_answer(now, peer, HostAnswer::Silence);

        assert!(liveness.absent_members().gets_traffic(peer));
        assert_eq!(liveness.poll_check(now).unwrap().interval(), second / 2);
    }
}

#[test]
fn a_link_is_measured_only_until_it_is_fast_again() {
    let (_, peer) = two_nodes();
    let mut liveness = Liveness::default();
    liveness.handle_late_answer(
        Instant::now(),
        peer,
        HostAnswer::Echo(Duration::from_secs(2)),
    );

    for millis in [2000, 1000, 500] {
        let now = liveness.poll_timeout().unwrap();
        assert_eq!(
            liveness.poll_check(now).unwrap().round_trip,
            Some(Duration::from_millis(millis))
        );
        liveness.handle_answer(now, peer, HostAnswer::Echo(Duration::ZERO));
    }
    assert_eq!(liveness.poll_timeout(), None);
}

#[test]
fn a_single_late_echo_is_forgotten_sooner_than_a_queue_that_has_drained() {
    let (_, peer) = two_nodes();
    let slow = HostAnswer::Echo(Duration::from_secs(2));

    for (is_repeated, millis) in [(false, 400), (true, 6000)] {
        let (mut liveness, start) = (Liveness::default(), Instant::now());
        liveness.handle_late_answer(start, peer, slow);
        if is_repeated {
            liveness.handle_answer(start, peer, slow);
        }

        let mut now = start;
        while let Some(next) = liveness.poll_timeout() {
            now = next;
            liveness.handle_answer(now, peer, HostAnswer::Echo(Duration::ZERO));
        }
        assert_eq!((now - start).as_millis(), millis);
    }
}

#[test]
fn at_most_256_hosts_are_checked_at_once() {
    let (mut assignment, _) = two_nodes();
    let template = assignment.nodes[0].clone();
    let mut members = Vec::new();
    for number in 1000..2000_u128 {
        let id = NodeId::from_random(number.to_le_bytes());
        assignment.nodes.push(AssignedNode {
            id,
            ..template.clone()
        });
        members.push(dead(id));
    }

    let (mut liveness, now) = (Liveness::default(), Instant::now());
    liveness.set_nodes(now, &assignment, &members);
    assert_eq!(std::iter::from_fn(|| liveness.poll_check(now)).count(), 256);
    assert_eq!(liveness.poll_timeout(), None);
}

#[test]
fn a_large_swarm_waits_for_gossip_about_a_newcomer_but_not_about_a_host_that_may_be_dead() {
    let world = World::new(60);
    let assignment = assignment(&world.state, world.nodes[0]).unwrap();
    let unseen = world.nodes[1];
    let mut members = Vec::from_iter(world.nodes[2..].iter().map(|node| GossipMember {
        is_up: true,
        ..dead(*node)
    }));
    let now = Instant::now();
    let soon = now + Duration::from_secs(1);

    let mut restarted = Liveness::default();
    restarted.set_nodes(now, &assignment, &members);
    assert_eq!(restarted.poll_check(soon).unwrap().node, unseen);

    let mut before_join = assignment.clone();
    before_join.nodes = assignment
        .nodes
        .iter()
        .filter(|node| node.id != unseen)
        .cloned()
        .collect();
    let mut running = Liveness::default();
    running.set_nodes(now, &before_join, &members);
    running.set_nodes(now, &assignment, &members);
    assert!(running.poll_timeout().unwrap() > soon);

    members.push(dead(unseen));
    running.set_nodes(now, &assignment, &members);
    assert_eq!(running.poll_check(now).unwrap().node, unseen);
}

/// The assignment of one node, and the other node.
fn two_nodes() -> (Assignment, NodeId) {
    let world = World::new(2);
    let assignment = assignment(&world.state, world.nodes[0]).unwrap();
    (assignment, world.nodes[1])
}

fn dead(node: NodeId) -> GossipMember {
    GossipMember {
        node,
        addr: [192, 0, 2, 2].into(),
        is_up: false,
        is_suspected: false,
        has_left: false,
    }
}
