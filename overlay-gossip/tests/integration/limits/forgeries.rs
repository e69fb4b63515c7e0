//! What a member that had the key can leave behind, and what ends it.

use overlay_gossip::{NodeName, Phase, RecordKey};

use super::node::{Node, alive, network, number, table_message, text};

#[test]
fn a_forged_generation_passes_from_node_to_node_until_all_have_stopped() {
    let mut peer = start("peer");
    peer.receive(&alive("victim", 2, b""));
    peer.receive(&forged_generation());

    // A node that is restarted alone learns the forgery from one that is still running.
    let mut restarted = start("me");
    peer.receive(&alive("me", 0, b""));
    restarted.receive(&alive("peer", 1, b""));
    restarted.run_with(&mut peer, 30);
    assert!(restarted.value("forged").is_some());
    assert!(!hears_the_victim(&mut restarted));

    assert!(hears_the_victim(&mut start("me")));
}

fn start(name: &str) -> Node {
    Node::new(|config| config.name = NodeName::new(name).unwrap())
}

/// A record of the node "victim", in a generation that it cannot overtake.
fn forged_generation() -> Vec<u8> {
    let generation = (1 << 42) + (1 << 30);
    let batch = [
        text(b"net"),
        text(b"victim"),
        number(generation),
        number(1),
        text(b"t"),
        text(b"forged"),
        number((generation << 20) + 1),
        vec![1],
        text(b""),
    ];
    table_message(1, "forger", &batch.concat())
}

/// Starts the victim beside the node "me", and returns whether its record arrives there.
fn hears_the_victim(node: &mut Node) -> bool {
    let mut victim = start("victim");
    victim.now = node.now;
    victim.receive(&alive("me", 0, b""));
    node.receive(&alive("victim", 1, b""));

    let key = RecordKey {
        network: &network("net"),
        table: "t",
        key: "real",
    };
    let published = victim
        .membership
        .publish(victim.now, key, Phase::Ready, vec![1].into());
    published.unwrap();

    node.run_with(&mut victim, 30);
    node.value("real").is_some()
}
