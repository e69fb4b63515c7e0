//! Messages that no correct member sends.

use overlay_gossip::serf::Query;
use overlay_gossip::{Event, MemberState, serf};

use crate::cluster::Cluster;

/// Lamport times after which there are few or no greater ones.
const LARGE_TIMES: [u64; 4] = [(1 << 63) - 1, 1 << 63, (1 << 63) + (1 << 32), u64::MAX];

#[test]
fn events_queries_and_intents_work_after_messages_with_large_times() {
    for time in LARGE_TIMES {
        let mut cluster = Cluster::new(&["x"; 3]);
        let ltime = [b"\xa5LTime\xcf".as_slice(), &time.to_be_bytes()].concat();
        for message in [
            [
                b"\x08\x03\x83\xa4Name\xa1e\xa7Payload\xa1x".as_slice(),
                &ltime,
            ]
            .concat(),
            [b"\x08\x04\x83\xa4Name\xa1q\xa2ID\x05".as_slice(), &ltime].concat(),
            [b"\x08\x00\x82\xa4Node\xa2n1".as_slice(), &ltime].concat(),
            [b"\x08\x01\x82\xa4Node\xa2n7".as_slice(), &ltime].concat(),
        ] {
            cluster.receive(2, &message);
        }
        cluster.run(2000);
        cluster.events.iter_mut().for_each(Vec::clear);
        for i in 0..100 {
            cluster.nodes[0]
                .send_event(cluster.now, "after", &[i], false)
                .unwrap();
            cluster.run(20);
        }
        cluster
            .query(
                0,
                &Query {
                    ack: true,
                    ..Query::new("q", "")
                },
            )
            .unwrap();
        cluster.run(2000);
        for events in &cluster.events {
            let received = events.iter().filter(
                |event| matches!(event, Event::Serf(serf::Event::User(event)) if event.name == "after"),
            );
            assert_eq!(received.count(), 100, "{time:x?}");
        }
        assert_eq!(cluster.acks(0), ["n0", "n1", "n2"], "{time:x?}");
        // The forged message about leaving does not count: a killed node has failed, not left.
        cluster.kill(1);
        cluster.run(20_000);
        assert_eq!(cluster.state(0, 1), MemberState::Dead, "{time:x?}");
    }
}

#[test]
fn a_query_is_received_once_however_many_others_arrive() {
    let mut cluster = Cluster::new(&["x"]);
    let query = |name: &[u8; 1], id: u16, ltime: u8| {
        let addr = b"\xa4Addr\xa4\x7f\0\0\x01\xa4Port\xcd\x1f\x0a";
        let (id, ltime) = (id.to_be_bytes(), [ltime]);
        [
            b"\x08\x04\x85\xa4Name\xa1",
            &name[..],
            addr,
            b"\xa2ID\xcd",
            &id,
            b"\xa5LTime\xcc",
            &ltime,
        ]
        .concat()
    };
    cluster.receive(0, &query(b"a", 7, 200));
    for id in 0..5000 {
        cluster.receive(0, &query(b"b", id, 210));
    }
    for _ in 0..20 {
        cluster.receive(0, &query(b"a", 7, 200));
        cluster.receive(0, &query(b"b", 8, 210));
        cluster.receive(0, &query(b"c", 9, 205));
    }
    let received = cluster.received_queries(0);
    let count = |name: &str, id: &str| {
        let id = format!("id: {id} ");
        received
            .iter()
            .filter(|query| query.name == name && format!("{query:?}").contains(&id))
            .count()
    };
    assert_eq!((count("a", "7"), count("b", "8")), (1, 1));
    assert!(count("c", "9") <= 1);
    // Newer queries are received.
    cluster.receive(0, &query(b"d", 7, 211));
    assert_eq!(cluster.received_queries(0).last().unwrap().name, "d");
}
