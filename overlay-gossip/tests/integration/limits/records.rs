//! The limit on the memory of the tables.

use std::time::Duration;

use overlay_gossip::{Config, NodeName, Phase, Profile, RecordKey};

use super::MIB;
use super::node::{Node, Update, alive, batch, network, records, summary};

#[test]
fn the_default_limit_holds_against_large_records() {
    let mut node = Node::new(|_| {});
    for key in 0..4000 {
        let key = key.to_string();
        let update = Update::new(&key, &[0; 60_000]);
        node.receive(&records(&batch("", "hostile", &[update])));
    }

    assert!(node.heap_size() < 25 * MIB, "{} bytes", node.heap_size());
    assert!(node.membership.stats().are_tables_full);
}

#[test]
fn records_of_any_shape_occupy_no_more_memory_than_the_limit() {
    let shapes: [(_, fn(&str) -> _); 11] = [
        ("tiny records", |id| {
            batch("net", "x", &[Update::new(id, b"1")])
        }),
        ("long keys", |id| {
            batch("net", "x", &[Update::new(&long(id), b"1")])
        }),
        ("long owner", |id| {
            batch("net", &long("x"), &[Update::new(id, b"1")])
        }),
        ("tombstones", |id| batch("net", "x", &[withdrawal(id, 1)])),
        ("tombstones with a value", |id| {
            let mut batch = batch("net", "x", &[Update::new(id, &[0; 1000])]);
            let phase = batch.len() - 1003;
            batch[phase] = 3;
            batch
        }),
        ("tables", |id| batch("net", "x", &[in_table(id, "")])),
        ("long tables", |id| {
            batch("net", "x", &[in_table(&long(id), "")])
        }),
        ("owners", |id| batch("net", id, &[Update::new("", b"")])),
        ("owners without records", |id| batch("", &long(id), &[])),
        ("networks", |id| {
            batch("", "x", &[in_table("attachment", &long(id))])
        }),
        ("forged records of the node", |id| {
            batch("net", "me", &[Update::new(id, b"")])
        }),
    ];

    for (shape, batch_of) in shapes {
        let mut node = Node::new(|config| config.max_table_bytes = LIMIT);
        for id in 0..LIMIT / 150 {
            node.receive(&records(&batch_of(&format!("{id:09}"))));
        }
        assert!(node.membership.stats().are_tables_full, "{shape}");

        // The queue of records to relay has a limit of its own, and is empty after a few rounds.
        for _ in 0..20 {
            node.advance(Duration::from_millis(200));
        }
        let size = node.heap_size();
        assert!(size < LIMIT, "{shape}: {size} bytes");
    }
}

#[test]
fn the_queue_of_records_to_relay_is_bounded() {
    let mut node = Node::new(|_| {});
    for id in 0..20_000 {
        let key = long(&id.to_string());
        node.receive(&records(&batch("", "x", &[withdrawal(&key, 1)])));
    }

    let queued = node.heap_size() - node.membership.stats().table_bytes;
    assert!(queued < 4 * MIB, "{queued} bytes");
}

#[test]
fn full_tables_accept_own_records_and_changes_that_need_no_room() {
    let mut node = full_node();
    let update = |version, value| Update {
        version,
        ..Update::new("honest", value)
    };

    // An endpoint gets a short value when it becomes ready.
    node.receive(&records(&batch("net", "honest", &[update(2, b"1234567")])));
    assert_eq!(node.value("honest").unwrap(), b"1234567");

    node.receive(&records(&batch("net", "honest", &[update(3, &[0; 5000])])));
    assert_eq!(node.value("honest").unwrap(), b"1234567");

    let key = RecordKey {
        network: &network("net"),
        table: "t",
        key: "own",
    };
    let value = vec![0; 5000].into();
    node.membership
        .publish(node.now, key, Phase::Ready, value)
        .unwrap();
    assert!(node.value("own").is_some());

    let gone = withdrawal("honest", 4);
    node.receive(&records(&batch("net", "honest", &[gone])));
    assert_eq!(node.value("honest"), None);
}

#[test]
fn a_full_node_syncs_rarely_until_there_is_room_again() {
    let mut node = full_node();
    assert_eq!(answered_summaries(&mut node), 2);

    for id in 0..JUNK {
        let key = id.to_string();
        node.receive(&records(&batch("net", "hostile", &[withdrawal(&key, 2)])));
    }
    node.advance(Duration::from_secs(30));
    assert!(!node.membership.stats().are_tables_full);
    assert_eq!(answered_summaries(&mut node), 30);

    node.receive(&records(&batch(
        "net",
        "honest",
        &[Update::new("new", b"")],
    )));
    assert!(node.value("new").is_some());
}

/// The answer to a digest is limited too, so this takes several rounds.
#[test]
fn refused_records_arrive_by_themselves_once_there_is_room() {
    let mut peer = Node::new(|config| config.name = NodeName::new("peer").unwrap());
    let mut node = Node::new(|_| {});
    peer.receive(&alive("me", 0, b""));
    node.receive(&alive("peer", 1, b""));

    // Nobody knows the owner of these, so they expire after ten minutes.
    for id in 0..500 {
        let key = id.to_string();
        node.receive(&records(&batch(
            "net",
            "x",
            &[Update::new(&key, &[0; 60_000])],
        )));
    }
    for id in 0..120 {
        let key = RecordKey {
            network: &network("net"),
            table: "late",
            key: &id.to_string(),
        };
        let value = vec![0; 60_000].into();
        peer.membership
            .publish(peer.now, key, Phase::Ready, value)
            .unwrap();
    }

    let late = |node: &Node| node.membership.records(&network("net"), "late").len();
    node.run_with(&mut peer, 30);
    assert!(node.membership.stats().are_tables_full);
    assert_eq!(late(&node), 0);

    node.run_with(&mut peer, 630);
    assert!(!node.membership.stats().are_tables_full);
    assert_eq!(late(&node), 120);
}

#[test]
fn tombstones_make_room_early_when_the_tables_are_full() {
    let mut node = Node::new(|config| config.max_table_bytes = SMALL_LIMIT);
    for id in 0..JUNK {
        let key = id.to_string();
        node.receive(&records(&batch("net", "x", &[withdrawal(&key, 1)])));
    }
    assert!(node.membership.stats().are_tables_full);

    node.advance(Duration::from_secs(30));
    assert!(!node.membership.stats().are_tables_full);
}

#[test]
fn everything_that_was_charged_is_released() {
    let mut node = Node::new(|_| {});
    let empty = node.membership.stats().table_bytes;

    let updates = [in_table("attachment", "other"), withdrawal("gone", 1)];
    for network in ["", "net"] {
        node.receive(&records(&batch(network, "unknown", &updates)));
    }
    assert!(node.membership.stats().table_bytes > empty);

    node.advance(Duration::from_secs(700));
    assert_eq!(node.membership.stats().table_bytes, empty);
}

/// Tombstones are the first to go at the limit, so it is the share of the live records that decides what fits.
#[test]
fn a_swarm_of_200_nodes_with_10_000_workloads_stays_well_below_the_limit() {
    for (networks_per_workload, max_live, max_with_tombstones) in [(1, 25, 30), (3, 50, 70)] {
        let [live, with_tombstones] = percent_used_by_swarm(networks_per_workload);
        println!(
            "{networks_per_workload} networks each: {live}%, with tombstones {with_tombstones}%"
        );
        assert!(live <= max_live && with_tombstones <= max_with_tombstones);
    }
}

/// The share of the default limit that the records of `swarm-node` take, before and after a rolling update of all
/// services. Every node is in all 20 networks.
fn percent_used_by_swarm(networks_per_workload: usize) -> [usize; 2] {
    let limit = Config::new(NodeName::new("a").unwrap(), Profile::Fast).max_table_bytes;
    let networks: Vec<String> = (0..20).map(swarm_id).collect();
    let nodes: Vec<String> = (0..200).map(swarm_id).collect();

    let mut node = Node::new(|_| {});
    for name in &networks {
        node.membership.join_network(node.now, &network(name));
    }
    for (number, name) in nodes.iter().enumerate() {
        let attachments: Vec<_> = networks
            .iter()
            .map(|network| in_table("attachment", network))
            .collect();
        let profile = Update {
            table: "nodes",
            ..Update::new(name, &[0; 200])
        };
        node.receive(&alive(name, number, b""));
        node.receive(&records(&batch("", name, &attachments)));
        node.receive(&records(&batch(&networks[0], name, &[profile])));
    }

    let rounds = [(0..10_000, Some(&[1; 7][..])), (10_000..20_000, None)];
    rounds.map(|(workloads, value)| {
        for workload in workloads {
            let endpoint = [Update {
                table: "endpoints",
                key: &swarm_id(workload),
                version: 2,
                value,
            }];
            let owner = &nodes[workload % 200];
            let service = workload / 200;
            for offset in 0..networks_per_workload {
                let network = (service + offset) % networks.len();
                node.receive(&records(&batch(&networks[network], owner, &endpoint)));
            }
        }

        let stats = node.membership.stats();
        assert_eq!(stats.records_refused, 0);
        stats.table_bytes * 100 / limit
    })
}

/// A node with one record of an honest member, whose remaining room a hostile member has taken.
fn full_node() -> Node {
    let mut node = Node::new(|config| config.max_table_bytes = SMALL_LIMIT);
    node.receive(&alive("honest", 0, b""));
    node.receive(&records(&batch(
        "net",
        "honest",
        &[Update::new("honest", b"")],
    )));

    for id in 0..JUNK {
        let key = id.to_string();
        node.receive(&records(&batch(
            "net",
            "hostile",
            &[Update::new(&key, b"")],
        )));
    }
    assert!(node.membership.stats().are_tables_full);
    node
}

/// How many of 30 requests to compare the tables are answered, at one per sync interval.
fn answered_summaries(node: &mut Node) -> usize {
    let mut answered = 0;
    for _ in 0..30 {
        node.advance(Duration::from_secs(1));

        let before = node.datagrams;
        node.receive(&summary("honest"));
        answered += node.datagrams - before;
    }
    answered
}

fn in_table<'a>(table: &'a str, key: &'a str) -> Update<'a> {
    Update {
        table,
        ..Update::new(key, b"")
    }
}

fn withdrawal(key: &str, version: u64) -> Update<'_> {
    Update {
        version,
        value: None,
        ..Update::new(key, b"")
    }
}

/// Pads a name to the maximum length.
fn long(name: &str) -> String {
    format!("{name:x>255}")
}

fn swarm_id(number: usize) -> String {
    format!("{number:025}")
}

const LIMIT: usize = MIB;
const SMALL_LIMIT: usize = 64 << 10;
/// More records than fit into [`SMALL_LIMIT`].
const JUNK: usize = 500;
