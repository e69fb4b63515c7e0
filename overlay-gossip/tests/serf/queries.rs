//! Queries and their responses.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use overlay_gossip::serf::{Options, Query, QueryError, ResponseError};
use overlay_gossip::{Config, Event, Input, Membership, Output, Profile, serf};
use proptest::prelude::*;

use crate::cluster::{Cluster, addr, name};

#[test]
fn matching_nodes_respond_once() {
    let mut cluster = Cluster::new(&["web", "web", "db", "web"]);
    let mut query = Query::new("uptime", "in seconds");
    query.tags.insert("role".into(), "^web$".into());
    query.ack = true;
    let id = cluster.query(0, &query).unwrap();
    cluster.run(500);
    let matching: Vec<usize> = (0..4)
        .filter(|i| !cluster.received_queries(*i).is_empty())
        .collect();
    assert_eq!(matching, [0, 1, 3]);
    for i in matching {
        let [received] = cluster.received_queries(i).try_into().unwrap();
        assert_eq!(
            (&*received.name, &*received.payload),
            ("uptime", b"in seconds".as_slice())
        );
        assert_eq!(received.from, Some(name(0)));
        cluster.respond(i, &received, "12").unwrap();
        cluster.respond(i, &received, "again").unwrap();
    }
    cluster.run(500);
    assert_eq!(cluster.acks(0), ["n0", "n1", "n3"]);
    assert_eq!(cluster.responses(0), ["n0 12", "n1 12", "n3 12"]);
    cluster.run(5000);
    let finished = Event::Serf(serf::Event::QueryFinished {
        query: id,
        acks: 3,
        responses: 3,
    });
    assert_eq!(
        cluster.events[0]
            .iter()
            .filter(|event| **event == finished)
            .count(),
        1
    );
    let received = cluster.received_queries(1).remove(0);
    assert_eq!(
        cluster.respond(1, &received, "late"),
        Err(ResponseError::Late)
    );
    assert!((0..4).all(|i| cluster.nodes[i].stats().malformed == 0));
}

#[test]
fn a_query_with_names_reaches_only_these_nodes() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    let query = Query {
        nodes: vec![name(2), name(7)],
        ..Query::new("q", "")
    };
    cluster.query(1, &query).unwrap();
    cluster.run(500);
    assert_eq!(
        [0, 1, 2].map(|i| cluster.received_queries(i).len()),
        [0, 0, 1]
    );
    let received = cluster.received_queries(2).remove(0);
    cluster.respond(2, &received, "me").unwrap();
    cluster.run(100);
    assert_eq!(cluster.acks(1), Vec::<String>::new(), "none were requested");
    assert_eq!(cluster.responses(1), ["n2 me"]);
}

#[test]
fn relayed_responses_arrive_if_direct_ones_are_lost() {
    let mut cluster = Cluster::new(&["x"; 6]);
    cluster.lost_responses = Some((5, 0));
    cluster
        .query(
            0,
            &Query {
                ack: true,
                ..Query::new("q", "")
            },
        )
        .unwrap();
    cluster.run(1000);
    assert_eq!(cluster.acks(0).len(), 5);
    cluster.events.iter_mut().for_each(Vec::clear);
    cluster
        .query(
            0,
            &Query {
                relay: 3,
                ack: true,
                ..Query::new("q", "")
            },
        )
        .unwrap();
    cluster.run(1000);
    let received = cluster.received_queries(5).remove(0);
    cluster.respond(5, &received, "relayed").unwrap();
    cluster.run(500);
    assert_eq!(cluster.acks(0), ["n0", "n1", "n2", "n3", "n4", "n5"]);
    assert_eq!(cluster.responses(0), ["n5 relayed"]);
}

#[test]
fn invalid_queries_and_responses_are_rejected() {
    let mut cluster = Cluster::new(&["x"]);
    for pattern in ["(", "(x{999}){999}"] {
        let tags = BTreeMap::from([("role".to_owned(), pattern.to_owned())]);
        let result = cluster.query(
            0,
            &Query {
                tags,
                ..Query::new("q", "")
            },
        );
        assert!(
            matches!(result, Err(QueryError::Pattern { .. })),
            "{result:?}"
        );
    }
    let long = Query::new("q", vec![0; 1000]);
    assert!(matches!(
        cluster.query(0, &long),
        Err(QueryError::TooLong { max: 1024, .. })
    ));
    let tags = (0..20).map(|i| (i.to_string(), String::new())).collect();
    let result = cluster.query(
        0,
        &Query {
            tags,
            ..Query::new("q", "")
        },
    );
    assert_eq!(
        result,
        Err(QueryError::TooManyFilters { count: 20, max: 16 })
    );
    for _ in 0..64 {
        cluster.query(0, &Query::new("q", "")).unwrap();
    }
    assert_eq!(
        cluster.query(0, &Query::new("q", "")),
        Err(QueryError::TooManyQueries { running: 64 })
    );
    let received = cluster.received_queries(0).remove(0);
    let result = cluster.respond(0, &received, &"x".repeat(1024));
    assert!(
        matches!(result, Err(ResponseError::TooLong { .. })),
        "{result:?}"
    );
    cluster.run(5000);
    cluster.query(0, &Query::new("q", "")).unwrap();
}

#[test]
fn nothing_is_sent_to_addresses_outside_the_cluster() {
    let mut cluster = Cluster::new(&["x", "x"]);
    let outside = b"\xa4\xc0\xa8\x01\x01";
    let query = [
        b"\x08\x04\x86\xa4Addr".as_slice(),
        outside,
        b"\xa4Port\xcd\x1f\x0a\xa5LTime\x01\xa2ID\x05\xa5Flags\x01\xa4Name\xa1q",
    ]
    .concat();
    let relay = [
        b"\x08\x09\x82\xa8DestAddr\x82\xa2IP".as_slice(),
        outside,
        b"\xa4Port\xcd\x1f\x0a\xa8DestName\xa1x\x05\x80",
    ]
    .concat();
    // A relayed message that is an intent to leave instead of a response.
    let intent = [
        b"\x08\x09\x82\xa8DestAddr\x82\xa2IP\xa4\x7f\x00\x00\x02\xa4Port\xcd\x1f\x0a".as_slice(),
        b"\xa8DestName\xa1x\x00\x82\xa4Node\xa2n1\xa5LTime\x7f",
    ]
    .concat();
    for (payload, ignored, malformed) in [(query, 1, 0), (relay, 2, 0), (intent, 2, 1)] {
        let input = Input::Datagram {
            from: "192.168.1.1:7946".parse().unwrap(),
            payload: &payload,
        };
        cluster.nodes[0].handle_input(cluster.now, input).unwrap();
        while let Some(output) = cluster.nodes[0].poll_output() {
            assert!(!matches!(output, Output::Transmit(_)), "{output:?}");
        }
        let stats = cluster.nodes[0].stats();
        assert_eq!((stats.ignored, stats.malformed), (ignored, malformed));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]
    #[test]
    fn changed_messages_cause_no_panic_and_few_outputs(kind in 0usize..4, at in any::<prop::sample::Index>(), byte in any::<u8>(), len in any::<prop::sample::Index>()) {
        let mut node = Membership::with_serf(Config::new(name(0), Profile::Fast), Options::default(), Instant::now(), 1);
        let now = Instant::now();
        // A query with filters, a response, a relayed response, and an intent to leave.
        let messages: [&[u8]; 4] = [
            b"\x08\x04\x88\xa4Addr\xa4\x7f\0\0\x01\xa7Filters\x92\xaa\0\x91\xa2n0\0\0\0\0\0\xb0\x01\x82\xa4Expr\xa3a.b\xa3Tag\xa1t\xa5Flags\x03\xa2ID\x05\xa5LTime\x01\xa4Name\xae_serf_conflict\xa7Timeout\xce\x3b\x9a\xca\0\xa7Payload\xa1x",
            b"\x08\x05\x85\xa5Flags\x01\xa4From\xa1b\xa2ID\x05\xa5LTime\x01\xa7Payload\xc0",
            b"\x08\x09\x82\xa8DestAddr\x83\xa2IP\xa4\x7f\0\0\x01\xa4Port\xcd\x1f\x0a\xa4Zone\xa0\xa8DestName\xa1x\x05\x80",
            b"\x08\x00\x83\xa5LTime\x7f\xa4Node\xa2n1\xa5Prune\xc3",
        ];
        let mut message = messages[kind].to_vec();
        let at = at.index(message.len());
        message[at] = byte;
        message.truncate(1 + len.index(message.len()));
        let input = Input::Datagram { from: addr(1), payload: &message };
        let _ = node.handle_input(now, input);
        node.handle_timeout(now + Duration::from_secs(10));
        prop_assert!(std::iter::from_fn(|| node.poll_output()).count() < 10);
    }
}
