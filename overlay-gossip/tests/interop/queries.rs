//! Queries from serf to agents of this crate, and the other way round.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay_gossip::serf::Query;
use overlay_gossip::tokio::Agent;
use overlay_gossip::{Event, MemberState, NodeName, serf};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::timeout;

use crate::serf_agent::SerfAgent;
use crate::{addr, ip, skip, start_agent, state, wait_until};

pub(crate) async fn both_directions() {
    let handler = "-event-handler=query:uptime=echo answer of $SERF_SELF_NAME to $(cat)";
    let Some(real) = SerfAgent::start(&ip(83, 1), "real", &["-tag", "role=db", handler]) else {
        return skip();
    };
    let Some(other) = SerfAgent::start(&ip(83, 2), "other", &["-tag", "role=web", handler]) else {
        return skip();
    };
    let (a, a_events) = start_agent("a", 83, 3, &[]).await;
    let (b, b_events) = start_agent("b", 83, 4, &[]).await;
    a.join(vec![real.addr]);
    b.join(vec![real.addr]);
    let join = ["join", &addr(83, 3).to_string()];
    wait_until("other joins", 15, || other.call(&join).contains("Success")).await;
    wait_until("all know each other", 15, || {
        ["a", "b", "real", "other"].iter().all(|name| {
            [&a, &b]
                .iter()
                .all(|agent| state(agent, name) == Some(MemberState::Alive))
                && [&real, &other]
                    .iter()
                    .all(|agent| agent.status(name) == "alive")
        })
    })
    .await;
    let (a_results, _) = unbounded_channel();
    let (b_results, mut results) = unbounded_channel();
    tokio::spawn(respond(a.clone(), a_events, a_results));
    tokio::spawn(respond(b.clone(), b_events, b_results));
    query_from_serf(&real);
    query_from_agent(&b, &mut results).await;

    // A second node uses the name `a`. serf asks all members which one is right, and the second one
    // exits.
    let join = format!("-join={}", addr(83, 1));
    let Some(mut second) = SerfAgent::start(&ip(83, 5), "a", &[&join]) else {
        return;
    };
    wait_until("the second node exits", 15, || second.has_exited()).await;
    let log = second.log();
    assert!(
        log.contains("minority in name conflict resolution, quitting [0 / 3]"),
        "{log}"
    );
    assert!(
        !log.contains("Failed to decode") && !log.contains("Invalid conflict"),
        "{log}"
    );
    wait_until("a is alive", 5, || {
        state(&b, "a") == Some(MemberState::Alive) && real.status("a") == "alive"
    })
    .await;
    for agent in [&real, &other] {
        assert_eq!(agent.errors(), Vec::<String>::new());
        assert!(!agent.log().contains("query reply ID mismatch"));
    }
    assert_eq!((a.stats().malformed, b.stats().malformed), (0, 0));
}

fn query_from_serf(serf: &SerfAgent) {
    for (options, names) in [
        ([].as_slice(), ["a", "b", "real", "other"].as_slice()),
        (&["-tag", "kind=^[ab]$"], &["a", "b"]),
        (&["-tag", "kind=b|c", "-relay-factor=2"], &["b"]),
        (&["-node", "a", "-node", "other"], &["a", "other"]),
        (&["-node", "a", "-tag", "kind=b"], &[]),
    ] {
        let output = serf.call(&[&["query", "-timeout=500ms"], options, &["uptime", "x"]].concat());
        let mut lines: Vec<&str> = output
            .lines()
            .map(str::trim)
            .filter(|line| line.contains("Ack from") || line.contains("Response from"))
            .collect();
        lines.sort_unstable();
        let mut expected = Vec::new();
        for name in names {
            expected.push(format!("Ack from '{name}'"));
            expected.push(format!("Response from '{name}': answer of {name} to x"));
        }
        expected.sort();
        assert_eq!(lines, expected, "{options:?}");
    }
    let output = serf.call(&["reachability"]);
    assert!(
        output.contains("Successfully contacted all live nodes"),
        "{output}"
    );
}

async fn query_from_agent(agent: &Agent, results: &mut UnboundedReceiver<serf::Event>) {
    let timeout = Some(Duration::from_millis(500));
    let tags = BTreeMap::from([("role".to_owned(), "^(d|w)[[:alpha:]]+$".to_owned())]);
    let query = Query {
        tags,
        ack: true,
        relay: 2,
        timeout,
        ..Query::new("uptime", "y")
    };
    let expected = [
        "ack of other",
        "ack of real",
        "other: answer of other to y",
        "real: answer of real to y",
    ];
    assert_eq!(run_query(agent, results, query).await, expected);
    let query = Query {
        nodes: vec![NodeName::new("a").unwrap()],
        timeout,
        ..Query::new("uptime", "z")
    };
    assert_eq!(
        run_query(agent, results, query).await,
        ["a: answer of a to z"]
    );
    let query = Query {
        timeout,
        ack: true,
        ..Query::new("_serf_ping", "")
    };
    let expected = ["ack of a", "ack of b", "ack of other", "ack of real"];
    assert_eq!(run_query(agent, results, query).await, expected);
}

/// Responds to received queries. Forwards the results of own queries.
async fn respond(
    agent: Agent,
    mut events: UnboundedReceiver<Event>,
    results: UnboundedSender<serf::Event>,
) {
    while let Some(event) = events.recv().await {
        match event {
            Event::Serf(serf::Event::Query(query)) => {
                let payload = String::from_utf8(query.payload.to_vec()).unwrap();
                let response = format!("answer of {} to {payload}\n", agent.name());
                agent.respond_to_query(query, response.into());
            }
            Event::Serf(event) => {
                let _ = results.send(event);
            }
            _ => {}
        }
    }
}

/// Sends a query and returns the acknowledgements and responses, sorted.
async fn run_query(
    agent: &Agent,
    results: &mut UnboundedReceiver<serf::Event>,
    query: Query,
) -> Vec<String> {
    let id = agent.query(query).await.unwrap();
    let mut replies = Vec::new();
    loop {
        match timeout(Duration::from_secs(5), results.recv())
            .await
            .unwrap()
            .unwrap()
        {
            serf::Event::QueryAck { query, from } => {
                assert_eq!(query, id);
                replies.push(format!("ack of {from}"));
            }
            serf::Event::QueryResponse {
                query,
                from,
                payload,
            } => {
                assert_eq!(query, id);
                replies.push(format!(
                    "{from}: {}",
                    String::from_utf8_lossy(&payload).trim()
                ));
            }
            serf::Event::QueryFinished {
                query,
                acks,
                responses,
            } => {
                assert_eq!((query, acks + responses), (id, replies.len()));
                replies.sort();
                return replies;
            }
            _ => {}
        }
    }
}
