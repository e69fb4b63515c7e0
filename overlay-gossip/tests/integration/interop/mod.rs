//! Clusters of real serf agents and agents of this crate, on loopback addresses that no other test
//! uses.

mod keys;
mod members;
mod packet_loss;
mod serf_agent;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use overlay_gossip::serf::{Options, Tags};
use overlay_gossip::tokio::{Agent, Events};
use overlay_gossip::{Config, Event, Key, MemberState, NetworkId, NodeName, Phase, Profile, serf};
use test_harness::scaled;

use self::serf_agent::SerfAgent;

#[test(slow, programs("serf"))]
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn a_mixed_cluster_exchanges_members_tags_and_events() {
    let mut serf = SerfAgent::start(&ip(77, 1), "real", &["-tag", "role=db"]);
    let (a, mut events) = start_agent("a", 77, 2, &[]).await;
    let (b, _b_events) = start_agent("b", 77, 3, &[]).await;
    let (c, _c_events) = start_agent("c", 77, 4, &[]).await;
    a.join(vec![serf.addr]);
    c.join(vec![serf.addr]);
    wait_until("a knows serf", 15, || {
        state(&a, "real") == Some(MemberState::Alive)
    })
    .await;
    wait_until("serf joins b", 15, || {
        serf.call(&["join", &addr(77, 3).to_string()])
            .contains("Success")
    })
    .await;
    wait_until("all know each other", 15, || {
        state(&b, "a") == Some(MemberState::Alive)
            && state(&b, "real") == Some(MemberState::Alive)
            && state(&a, "b") == Some(MemberState::Alive)
            && state(&a, "c") == Some(MemberState::Alive)
            && ["a", "b", "c"]
                .iter()
                .all(|name| serf.status(name) == "alive")
    })
    .await;

    exchange_tags(&serf, &a, &b).await;

    // User events. Each is received once.
    serf.call(&["event", "-coalesce=false", "deploy", "from serf"]);
    b.send_event("hello", "from b".into(), false).await.unwrap();
    let mut received = Vec::new();
    wait_until("a receives the events", 5, || {
        receive_user_events(&mut events, &mut received);
        received.len() >= 2
    })
    .await;
    wait_until("serf receives the event", 5, || {
        serf.log().contains("user-event: hello")
    })
    .await;

    // A query gets no ack from this crate, and does no harm.
    let acks = serf.call(&["query", "-timeout=5s", "uptime"]);
    assert!(acks.contains("Total Acks: 1"), "{acks}");
    wait_until("the query is ignored", 5, || {
        [&a, &b, &c].iter().any(|agent| agent.stats().ignored > 0)
    })
    .await;

    // Tables of a and b.
    let network = NetworkId::new("net").unwrap();
    a.publish(network.clone(), "t", "k", Phase::Ready, "v".into())
        .await
        .unwrap();
    b.join_network(network.clone());
    wait_until("b has the record", 5, || {
        b.records(&network, "t").len() == 1
    })
    .await;
    receive_user_events(&mut events, &mut received);
    received.sort();
    assert_eq!(
        received,
        [
            ("deploy".into(), "from serf".into()),
            ("hello".into(), "from b".into())
        ]
    );
    assert_eq!((a.stats().malformed, b.stats().malformed), (0, 0));

    // Leaving and failures.
    b.leave().await;
    b.shutdown().await;
    c.shutdown().await;
    wait_until("serf knows that b has left", 10, || {
        serf.status("b") == "left"
    })
    .await;
    wait_until("serf and a know that c has failed", 25, || {
        serf.status("c") == "failed" && state(&a, "c") == Some(MemberState::Dead)
    })
    .await;
    assert_eq!(serf.errors(), Vec::<String>::new());
    serf.kill();
    wait_until("a knows that serf has failed", 25, || {
        state(&a, "real") == Some(MemberState::Dead)
    })
    .await;
}

async fn exchange_tags(serf: &SerfAgent, a: &Agent, b: &Agent) {
    assert!(serf.member("a").contains("kind=a"), "{}", serf.member("a"));
    assert_eq!(tags(b, "real").get("role"), Some("db"));

    let mut new_tags = Tags::new();
    new_tags.insert("kind", "changed").unwrap();
    a.set_tags(&new_tags);
    serf.call(&["tags", "-set", "role=web"]);
    wait_until("serf has new tags of a", 5, || {
        serf.member("a").contains("kind=changed")
    })
    .await;
    wait_until("b has new tags of serf", 5, || {
        tags(b, "real").get("role") == Some("web")
    })
    .await;
}

/// Starts an agent of this crate.
async fn start_agent(name: &str, net: u8, host: u8, keys: &[Key]) -> (Agent, Events) {
    Agent::bind_serf(config(name, keys), Options::default(), addr(net, host))
        .await
        .unwrap()
}

fn config(name: &str, keys: &[Key]) -> Config {
    let mut config = Config::new(NodeName::new(name).unwrap(), Profile::Lan);
    config.keys = keys.to_vec();
    config.compress = true;
    let mut tags = Tags::new();
    tags.insert("kind", name).unwrap();
    config.metadata = tags.to_metadata();
    config
}

/// A loopback address that other runs of these tests do not use.
fn ip(net: u8, host: u8) -> String {
    format!("127.{net}.{}.{host}", std::process::id() % 200 + 20)
}

fn addr(net: u8, host: u8) -> SocketAddr {
    format!("{}:7946", ip(net, host)).parse().unwrap()
}

fn state(agent: &Agent, name: &str) -> Option<MemberState> {
    agent
        .members()
        .iter()
        .find(|member| member.name.as_str() == name)
        .map(|member| member.state)
}

fn tags(agent: &Agent, name: &str) -> Tags {
    let members = agent.members();
    let member = members.iter().find(|member| member.name.as_str() == name);
    member
        .map(|member| Tags::parse(&member.metadata))
        .unwrap_or_default()
}

fn receive_user_events(events: &mut Events, received: &mut Vec<(String, bytes::Bytes)>) {
    while let Ok(event) = events.try_recv() {
        if let Event::Serf(serf::Event::User(event)) = event {
            received.push((event.name, event.payload));
        }
    }
}

async fn wait_until(event: &str, seconds: u64, mut has_happened: impl FnMut() -> bool) {
    let start = Instant::now();
    while !has_happened() {
        assert!(
            start.elapsed() < scaled(Duration::from_secs(seconds)),
            "timeout: {event}"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
