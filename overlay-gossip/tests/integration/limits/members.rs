//! The limit on the member list.

use std::time::Duration;

use overlay_gossip::wire::{FailureReport, Message};

use super::MIB;
use super::node::{Node, alive};

#[test]
fn invented_members_occupy_little_memory() {
    let mut node = Node::new(|_| {});
    for number in 0..15_000 {
        node.receive(&alive(&format!("{number:x>255}"), number, &[0; 512]));
    }

    assert!(node.heap_size() < 16 * MIB, "{} bytes", node.heap_size());
    assert!(node.membership.stats().is_member_list_full);
}

#[test]
fn a_full_member_list_forgets_the_dead_early() {
    let mut node = Node::new(|config| config.max_members = 10);
    for number in 0..20 {
        let name = number.to_string();
        node.receive(&alive(&name, number, b""));
        node.receive(&Message::Dead(report(&name, "hostile")).to_vec());
    }
    assert!(node.membership.stats().is_member_list_full);

    node.advance(Duration::from_secs(601));
    node.advance(Duration::from_secs(1));
    assert!(!node.membership.stats().is_member_list_full);

    node.receive(&alive("honest", 0, b""));
    assert_eq!(node.membership.stats().members_up, 2);
}

#[test]
fn suspicions_of_invented_members_cause_a_bounded_backlog() {
    let mut node = Node::new(|_| {});
    for number in 0..1500 {
        node.receive(&alive(&number.to_string(), number, b""));
    }

    for number in 0..1500 {
        for reporter in 0..4 {
            let name = number.to_string();
            let from = format!("reporter{reporter}");
            let mut report = report(&name, &from);
            report.probed = true;
            node.receive(&Message::Suspect(report).to_vec());
        }
    }
    assert!(node.membership.stats().queued_broadcasts <= 4096 + 1500);
}

#[test]
fn probes_of_invented_members_open_a_bounded_number_of_connections() {
    let mut node = Node::new(|_| {});
    for number in 0..600 {
        // A second address for the same name makes the node probe the first.
        let name = number.to_string();
        node.receive(&alive(&name, number, b""));
        node.receive(&alive(&name, number + 1000, b""));
    }

    node.advance(Duration::from_millis(250));
    assert!(
        (200..260).contains(&node.dials.len()),
        "{}",
        node.dials.len()
    );
}

fn report<'a>(node: &'a str, from: &'a str) -> FailureReport<'a> {
    let mut report = FailureReport::default();
    report.incarnation = 1;
    report.node = node;
    report.from = from;
    report
}
