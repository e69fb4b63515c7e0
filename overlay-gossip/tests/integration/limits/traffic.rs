//! Messages that are being parsed, answered or sent.

use overlay_gossip::wire::compound;

use super::MIB;
use super::node::{
    Node, Update, alive, batch, empty_digest, network, number, records, summary, table_message,
    text,
};
use crate::allocator::measure_peak;

#[test]
fn parsing_a_table_message_takes_little_memory() {
    let tiny_records = [text(b"other"), text(b"x"), number(1), number(800_000)].concat();
    let tiny_records = [tiny_records, vec![0; 5 * 800_000]].concat();
    let empty_batches = b"\x00\x01x\x01\x00".repeat(800_000);
    let hashes = vec![0; 9 * 450_000];

    let mut owners = [vec![0], text(b"other"), number(180_000)].concat();
    for owner in 0..180_000 {
        owners.extend(text(owner.to_string().as_bytes()));
        owners.extend([1, 1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    }

    for (kind, body) in [
        (1, tiny_records),
        (1, empty_batches),
        (2, hashes),
        (3, owners),
    ] {
        let mut node = Node::new(|_| {});
        let message = table_message(kind, "peer", &body);
        let ((), peak) = measure_peak(|| node.receive(&message));
        assert!(peak.cast_unsigned() < 16 * MIB, "kind {kind}: {peak} bytes");
    }
}

#[test]
fn peers_that_ask_for_records_and_never_read_them_hold_little() {
    let mut node = Node::new(|_| {});
    node.receive(&alive("owner", 0, b""));
    for key in 0..200 {
        let key = key.to_string();
        let update = Update::new(&key, &[0; 60_000]);
        node.receive(&records(&batch("net", "owner", &[update])));
    }

    let requests: Vec<_> = (1..20)
        .map(|number| {
            let peer = format!("peer{number}");
            node.receive(&alive(&peer, number, b""));
            empty_digest(&peer).into()
        })
        .collect();
    let ((), peak) = measure_peak(|| node.receive(&compound(&requests)));

    let in_flight: usize = node.dials.iter().sum();
    assert!((MIB..9 * MIB).contains(&in_flight), "{in_flight} bytes");
    assert!(peak.cast_unsigned() < 16 * MIB, "{peak} bytes");
}

#[test]
fn a_digest_lists_a_bounded_number_of_owners() {
    let mut node = Node::new(|_| {});
    node.receive(&alive("peer", 0, b""));

    let mut hashes = Vec::new();
    for name in ["a", "b", "c", "d", "e", "f"] {
        node.membership.join_network(node.now, &network(name));
        hashes.extend([text(name.as_bytes()), vec![7; 8]].concat());
        for owner in 0..5000 {
            let owner = format!("{owner:04}");
            node.receive(&records(&batch(name, &owner, &[Update::new("", b"")])));
        }
    }

    // Each owner takes 23 bytes, and two of the networks fit.
    node.receive(&table_message(2, "peer", &hashes));
    assert_eq!(node.dials.iter().sum::<usize>() / 23 / 1000, 10);
}

#[test]
fn peers_cannot_make_a_node_open_many_connections() {
    let mut node = Node::new(|_| {});
    node.receive(&alive("owner", 0, b""));
    let update = Update::new("k", &[0; 2000]);
    node.receive(&records(&batch("net", "owner", &[update])));

    for number in 1..500 {
        let peer = format!("peer{number}");
        node.receive(&alive(&peer, number, b""));
        node.receive(&empty_digest(&peer));
    }
    assert_eq!(node.dials.len(), 128);
}

#[test]
fn one_datagram_causes_a_bounded_number_of_replies() {
    let mut node = Node::new(|_| {});
    node.receive(&alive("p", 0, b""));

    let inner = compound(&vec![summary("p").into(); 250]);
    node.receive(&compound(&vec![inner; 40]));
    assert_eq!(node.datagrams, 4096);
}
