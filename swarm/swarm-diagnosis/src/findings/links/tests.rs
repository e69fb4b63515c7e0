use std::collections::BTreeSet;

use swarm_state::NodeId;

use super::*;

#[test]
fn a_port_is_blocked_only_if_the_peer_is_known_to_run() {
    assert_eq!(rounds_until_blocked(LinkEvidence::Answers), Some(4));
    assert_eq!(rounds_until_blocked(LinkEvidence::Ready), Some(9));
    assert_eq!(rounds_until_blocked(LinkEvidence::None), None);
}

#[test]
fn the_longest_restart_blocks_no_port() {
    let mut monitor = LinkMonitor::default();
    monitor.start_round(&nodes(1));

    let evidence = [
        [LinkEvidence::Answers; 2].as_slice(),
        &[LinkEvidence::Ready; 7],
        &[LinkEvidence::Answers],
    ];
    for evidence in evidence.concat() {
        monitor.lost(node(0), Port::GossipTcp, evidence);
    }
    assert_eq!(monitor.blocked().count(), 0);
}

#[test]
fn a_large_swarm_has_bounded_rounds_that_reach_all_peers() {
    let mut monitor = LinkMonitor::default();
    let peers = nodes(250);

    for _ in 0..100 {
        let selected = monitor.start_round(&peers);
        assert!(selected.len() <= 44);
        for peer in selected {
            monitor.lost(peer, Port::GossipUdp, LinkEvidence::Answers);
        }
    }
    assert_eq!(monitor.blocked().count(), 250);

    monitor.answered(node(0), Port::GossipUdp);
    monitor.start_round(&nodes(2));
    assert_eq!(
        Vec::from_iter(monitor.blocked()),
        [(node(1), Port::GossipUdp)]
    );
}

#[test]
fn rounds_without_a_loss_do_not_grow_with_the_swarm() {
    assert_eq!(probes_in_100_rounds(250), probes_in_100_rounds(25));
}

#[test]
fn a_block_among_19_nodes_is_found_within_13_rounds() {
    let peers = nodes(18);

    for victim in &peers {
        let mut monitor = LinkMonitor::default();

        // The block begins just after a probe of the victim.
        while !monitor.start_round(&peers).contains(victim) {}

        for _ in 0..12 {
            if monitor.start_round(&peers).contains(victim) {
                monitor.lost(*victim, Port::GossipTcp, LinkEvidence::Answers);
            }
        }
        assert_eq!(monitor.blocked().count(), 1);
    }
}

#[test]
fn rounds_pause_once_the_wanted_peers_have_answered() {
    for count in [0, 1, 2, 18] {
        let mut monitor = LinkMonitor::default();
        assert!(monitor.needs_round(20));

        let mut probed = BTreeSet::new();
        for _ in 0..10 {
            if monitor.needs_round(0) {
                probed.extend(monitor.start_round(&nodes(count)));
            }
        }
        assert_eq!(probed, nodes(count));
        assert!(!monitor.needs_round(0));

        monitor.lost(node(0), Port::Manager, LinkEvidence::Answers);
        assert_eq!(monitor.needs_round(0), count > 0);
    }
}

#[test]
fn a_peer_is_silent_only_without_any_sign_of_its_daemon() {
    let mut monitor = LinkMonitor::default();
    monitor.start_round(&nodes(1));

    monitor.lost(node(0), Port::GossipUdp, LinkEvidence::Ready);
    assert!(!monitor.is_silent(node(0)), "its tunnel answers");

    monitor.lost(node(0), Port::Tunnel, LinkEvidence::Answers);
    assert!(!monitor.is_silent(node(0)), "other nodes reach it");

    monitor.lost(node(0), Port::Tunnel, LinkEvidence::Ready);
    assert!(monitor.is_silent(node(0)));
}

#[test]
fn many_peers_share_one_short_finding() {
    let names: Vec<String> = (0..100).map(|i| format!("node{i:02}")).collect();
    let mut ends = (0..=u8::MAX).zip(&names).map(|(i, name)| Endpoint {
        name,
        addr: [10, 0, 0, i].into(),
    });
    let own = ends.next().unwrap();
    let faults =
        Vec::from_iter(ends.map(|peer| (Fault::Outbound(ControlPort::Manager, 2377), peer)));

    let findings = explain(own, &faults);
    assert_eq!(findings.len(), 1);
    assert_eq!(
        findings[0].object,
        "2377/tcp from node00 to node01, node02, node03, node04 and 95 more"
    );
    assert!(findings[0].remedy.contains("from 10.0.0.0 to 10.0.0.1, "));
}

fn probes_in_100_rounds(peers: u8) -> usize {
    let mut monitor = LinkMonitor::default();
    (0..100)
        .map(|_| monitor.start_round(&nodes(peers)).len())
        .sum()
}

fn rounds_until_blocked(evidence: LinkEvidence) -> Option<u32> {
    let mut monitor = LinkMonitor::default();

    for round in 1..100 {
        monitor.start_round(&nodes(1));
        monitor.lost(node(0), Port::Tunnel, evidence);
        if monitor.blocked().count() == 1 {
            return Some(round);
        }
    }
    None
}

fn nodes(count: u8) -> BTreeSet<NodeId> {
    (0..count).map(node).collect()
}

fn node(number: u8) -> NodeId {
    NodeId::from_random([number; _])
}
