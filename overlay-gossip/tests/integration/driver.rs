//! The tokio driver on loopback addresses.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use overlay_gossip::serf::{EventError, Options};
use overlay_gossip::tokio::{Agent, Events};
use overlay_gossip::{
    Config, Event, Evidence, Key, MemberState, Metadata, NetworkId, NodeName, Phase, Profile,
    PublishError, serf,
};
use test_harness::scaled;
use tokio::io::AsyncWriteExt;

async fn start_agent(name: &str, keys: &[Key]) -> (Agent, Events) {
    let any_port: SocketAddr = "127.0.0.1:0".parse().unwrap();
    Agent::bind(config(name, keys), any_port).await.unwrap()
}

fn config(name: &str, keys: &[Key]) -> Config {
    let mut config = Config::new(NodeName::new(name).unwrap(), Profile::Fast);
    config.keys = keys.to_vec();
    config
}

async fn wait_until(event: &str, mut has_happened: impl FnMut() -> bool) -> Duration {
    let start = Instant::now();
    while !has_happened() {
        assert!(start.elapsed() < scaled(TIMEOUT), "timeout: {event}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    start.elapsed()
}

fn alive(agent: &Agent) -> usize {
    agent
        .members()
        .iter()
        .filter(|member| member.state == MemberState::Alive)
        .count()
}

fn state(agent: &Agent, name: &str) -> Option<MemberState> {
    agent
        .members()
        .iter()
        .find(|member| member.name.as_str() == name)
        .map(|member| member.state)
}

const TIMEOUT: Duration = Duration::from_secs(10);

#[test]
#[tokio::main(flavor = "current_thread")]
async fn agents_join_share_records_leave_and_fail() {
    let keys = [Key::new([7; 32]).unwrap()];
    let (a, mut events) = start_agent("a", &keys).await;
    let (b, _) = start_agent("b", &keys).await;
    let (c, _) = start_agent("c", &keys).await;
    let agents = [&a, &b, &c];
    b.join(vec![a.local_addr()]);
    c.join(vec![a.local_addr()]);
    wait_until("all join", || agents.iter().all(|agent| alive(agent) == 3)).await;

    let network = NetworkId::new("net").unwrap();
    for agent in &agents {
        agent.join_network(network.clone());
    }
    wait_until("all join the network", || {
        agents.iter().all(|agent| agent.peers(&network).len() == 3)
    })
    .await;
    let mut changed = b.changed();
    changed.mark_unchanged();
    a.publish(network.clone(), "t", "k", Phase::Ready, "v".into())
        .await
        .unwrap();
    let has_records = |table: &str, count| {
        agents
            .iter()
            .all(|agent| agent.records(&network, table).len() == count)
    };
    let time = wait_until("all have the record", || has_records("t", 1)).await;
    println!("all have the record after {time:?}");
    assert!(changed.has_changed().unwrap());
    for i in 0..2000 {
        let (key, value) = (format!("k{i}"), vec![1; 60].into());
        a.publish_in_background(network.clone(), "burst", &key, Phase::Ready, value, drop);
    }
    let time = wait_until("all have 2000 records", || has_records("burst", 2000)).await;
    println!("all have 2000 records after {time:?}");

    b.publish(network.clone(), "of_b", "k", Phase::Ready, "v".into())
        .await
        .unwrap();
    wait_until("all have the record of b", || has_records("of_b", 1)).await;

    c.leave().await;
    wait_until("c has left", || state(&a, "c") == Some(MemberState::Left)).await;
    c.shutdown().await;
    b.shutdown().await;
    let time = wait_until("b is dead", || state(&a, "b") == Some(MemberState::Dead)).await;
    println!("b is declared dead after {time:?}");
    let mut was_refused = false;
    while let Ok(event) = events.try_recv() {
        was_refused |= matches!(
            event,
            Event::MemberDead {
                evidence: Evidence::ConnectionRefused { .. },
                ..
            }
        );
    }
    assert!(was_refused);
    wait_until("the record of b is stale", || {
        a.records(&network, "of_b")
            .iter()
            .any(|record| record.stale)
    })
    .await;
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn an_agent_can_restart_at_the_same_address() {
    let (a, _events) = start_agent("a", &[]).await;
    let (b, _) = start_agent("b", &[]).await;
    let network = NetworkId::new("net").unwrap();
    let addr = b.local_addr();
    b.join(vec![a.local_addr()]);
    a.join_network(network.clone());
    b.publish(network.clone(), "t", "k", Phase::Draining, "old".into())
        .await
        .unwrap();
    wait_until("a has the old record", || {
        a.records(&network, "t").len() == 1
    })
    .await;
    let old_version = a.records(&network, "t").iter().next().unwrap().version;
    b.shutdown().await;
    let (b, _) = Agent::bind(config("b", &[]), addr).await.unwrap();
    b.join(vec![a.local_addr()]);
    b.publish(network.clone(), "t", "k", Phase::Starting, "new".into())
        .await
        .unwrap();
    wait_until("a has the new record", || {
        let records = a.records(&network, "t");
        records
            .iter()
            .any(|r| r.value == "new" && r.version > old_version && !r.stale)
    })
    .await;
    wait_until("both are alive", || alive(&a) == 2 && alive(&b) == 2).await;
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn invalid_messages_are_counted_and_ignored() {
    let (a, _events) = start_agent("a", &[]).await;
    let udp = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    for i in 0..200u8 {
        let payload: Vec<u8> = (0..i).map(|j| j.wrapping_mul(31) ^ i).collect();
        udp.send_to(&payload, a.local_addr()).unwrap();
    }
    for i in 0..150u8 {
        if let Ok(mut tcp) = tokio::net::TcpStream::connect(a.local_addr()).await {
            let _ = tcp.write_all(&[i, 0xff, 0x83, i, 1, 2, 3]).await;
        }
    }
    wait_until("the messages are counted", || {
        let stats = a.stats();
        stats.datagrams_in >= 100 && stats.malformed + stats.ignored > 50
    })
    .await;
    let (b, _) = start_agent("b", &[]).await;
    b.join(vec![a.local_addr()]);
    wait_until("b joins", || alive(&a) == 2 && alive(&b) == 2).await;
}

#[cfg(target_os = "linux")]
#[test]
#[tokio::main(flavor = "current_thread")]
async fn merged_datagrams_are_handled_one_by_one() {
    use nix::sys::socket::{setsockopt, sockopt::UdpGsoSegment};

    let (a, _events) = start_agent("a", &[]).await;
    let udp = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    setsockopt(&udp, UdpGsoSegment, &100).unwrap();
    udp.send_to(&[0xff; 450], a.local_addr()).unwrap();
    wait_until("all are counted", || a.stats().datagrams_in == 5).await;
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn an_agent_with_another_key_cannot_join_until_the_keys_are_changed() {
    let (old, new) = (Key::new([1; 16]).unwrap(), Key::new([2; 16]).unwrap());
    let (a, _) = start_agent("a", std::slice::from_ref(&old)).await;
    let (b, _) = start_agent("b", std::slice::from_ref(&new)).await;
    b.join(vec![a.local_addr()]);
    wait_until("a rejects b", || a.stats().undecryptable > 0).await;
    assert_eq!((alive(&a), alive(&b)), (1, 1));
    a.set_keys(vec![new, old]);
    wait_until("b joins", || alive(&a) == 2 && alive(&b) == 2).await;
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_dropped_agent_closes_its_sockets() {
    let (a, _) = start_agent("a", &[]).await;
    let addr = a.local_addr();
    drop(a);
    let start = Instant::now();
    while Agent::bind(config("a", &[]), addr).await.is_err() {
        assert!(start.elapsed() < scaled(TIMEOUT));
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Each new key is installed on all agents, then used by all, then the old one is removed.
#[test]
#[tokio::main(flavor = "current_thread")]
async fn no_message_is_lost_while_keys_are_rotated() {
    let key = |n: u8| Key::new([n; 32]).unwrap();
    let mut agents = Vec::new();
    let mut events = Vec::new();
    for name in ["a", "b", "c", "d"] {
        let any_port: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let config = config(name, &[key(0)]);
        let (agent, received) = Agent::bind_serf(config, Options::default(), any_port)
            .await
            .unwrap();
        agents.push(agent);
        events.push(received);
    }
    let seed = agents[0].local_addr();
    for agent in &agents[1..] {
        agent.join(vec![seed]);
    }
    wait_until("all join", || agents.iter().all(|agent| alive(agent) == 4)).await;
    let network = NetworkId::new("net").unwrap();
    for agent in &agents {
        agent.join_network(network.clone());
    }
    let mut sent = 0;
    for round in 0..3 {
        let (old, new) = (key(round), key(round + 1));
        for keys in [
            vec![old.clone(), new.clone()],
            vec![new.clone(), old],
            vec![new],
        ] {
            for agent in &agents {
                for sender in &agents {
                    let key = format!("k{sent}");
                    let record =
                        sender.publish(network.clone(), "t", &key, Phase::Ready, "v".into());
                    record.await.unwrap();
                    sender
                        .send_event("tick", sent.to_string().into(), false)
                        .await
                        .unwrap();
                    sent += 1;
                }
                tokio::time::sleep(Duration::from_millis(15)).await;
                agent.set_keys(keys.clone());
            }
            // Messages that are encrypted with the old key arrive.
            tokio::time::sleep(Duration::from_millis(60)).await;
        }
    }
    wait_until("all have all records", || {
        agents
            .iter()
            .all(|agent| agent.records(&network, "t").len() == sent)
    })
    .await;
    for events in &mut events {
        let mut user_events = 0;
        while user_events < sent {
            let event = tokio::time::timeout(scaled(TIMEOUT), events.recv()).await;
            let event = event
                .unwrap_or_else(|_| panic!("{user_events} of {sent} events"))
                .unwrap();
            assert!(
                !matches!(
                    event,
                    Event::MemberDead { .. } | Event::MemberSuspect { .. }
                ),
                "{event:?}"
            );
            user_events += usize::from(matches!(event, Event::Serf(serf::Event::User(_))));
        }
    }
    for agent in &agents {
        let stats = agent.stats();
        let errors = (stats.undecryptable, stats.malformed, stats.probes_failed);
        assert_eq!(errors, (0, 0, 0), "{}", agent.name());
    }
    println!("{sent} records and events received by 4 agents during 3 rotations");
}

/// CVE-2020-7219 in Consul. Only Linux has more than one loopback address by default.
#[cfg(target_os = "linux")]
#[test]
#[tokio::main(flavor = "current_thread")]
async fn unfinished_requests_of_strangers_do_not_keep_a_node_from_joining() {
    let keys = [Key::new([1; 32]).unwrap()];
    for addresses in [1, 140] {
        let mut patient = config("seed", &keys);
        patient.tcp_timeout = Duration::from_secs(3600);
        let any_port = "127.0.0.1:0".parse().unwrap();
        let (seed, _events) = Agent::bind(patient, any_port).await.unwrap();

        let mut strangers = Vec::new();
        for n in 0..140 {
            let socket = tokio::net::TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 1, n % addresses], 0).into()).unwrap();
            strangers.push(socket.connect(seed.local_addr()).await.unwrap());
        }

        let (agent, mut events) = start_agent("a", &keys).await;
        agent.join(vec![seed.local_addr()]);
        while alive(&agent) < 2 {
            let event = events.recv().await.unwrap();
            assert!(!matches!(event, Event::JoinFailed { .. }), "{event:?}");
        }
        assert!(seed.stats().streams_refused >= 12);
    }
}

/// serf#301.
#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_replaced_seed_does_not_found_a_second_cluster() {
    for has_left in [false, true] {
        let (seed, _) = start_agent("seed-1", &[]).await;
        let addr = seed.local_addr();
        let (b, _) = start_agent("b", &[]).await;
        let (c, _) = start_agent("c", &[]).await;
        b.join(vec![addr]);
        c.join(vec![addr]);
        wait_until("all join", || alive(&b) == 3 && alive(&c) == 3).await;

        if has_left {
            seed.leave().await;
        }
        seed.shutdown().await;
        let (seed, _) = Agent::bind(config("seed-2", &[]), addr).await.unwrap();
        let (newcomer, _) = start_agent("d", &[]).await;
        newcomer.join(vec![addr]);

        let all = [&seed, &b, &c, &newcomer];
        wait_until("the clusters merge", || {
            all.iter().all(|agent| {
                ["seed-2", "b", "c", "d"]
                    .iter()
                    .all(|name| state(agent, name) == Some(MemberState::Alive))
            })
        })
        .await;
    }
}

#[test]
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn a_published_record_can_be_read_at_once() {
    let (a, _) = start_agent("a", &[]).await;
    let network = NetworkId::new("net").unwrap();
    let publish = async |key: &str| {
        a.publish(network.clone(), "t", key, Phase::Ready, "v".into())
            .await
    };

    // A burst makes the driver reread the whole table, which it does only now and then.
    for round in 0..20 {
        for key in 0..300 {
            let key = format!("{round}-{key}");
            a.publish_in_background(network.clone(), "t", &key, Phase::Ready, "v".into(), drop);
        }
        publish(&round.to_string()).await.unwrap();
        assert_eq!(a.records(&network, "t").len(), 301 * (round + 1));
    }
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn what_cannot_be_sent_is_reported_to_the_caller() {
    let (a, _) = start_agent("a", &[]).await;
    let network = NetworkId::new("net").unwrap();
    let publish = async |phase, len| {
        a.publish(network.clone(), "t", "k", phase, vec![0; len].into())
            .await
    };

    let too_long = publish(Phase::Ready, 70_000).await;
    assert!(matches!(too_long, Err(PublishError::ValueTooLong { .. })));
    publish(Phase::Ready, 1).await.unwrap();
    let backwards = publish(Phase::Starting, 1).await;
    assert!(matches!(
        backwards,
        Err(PublishError::PhaseBackwards { .. })
    ));
    assert_eq!(
        a.send_event("x", "".into(), false).await,
        Err(EventError::Disabled)
    );

    a.leave().await;
    assert_eq!(publish(Phase::Ready, 2).await, Err(PublishError::Stopped));
    assert_eq!(
        a.send_event("x", "".into(), false).await,
        Err(EventError::Stopped)
    );

    a.shutdown().await;
    let (done, result) = tokio::sync::oneshot::channel();
    let report = |result| done.send(result).unwrap();
    a.publish_in_background(network.clone(), "t", "k", Phase::Ready, "".into(), report);
    assert_eq!(result.await.unwrap(), Err(PublishError::Stopped));
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn an_agent_honours_or_refuses_each_setting() {
    let any_port = "127.0.0.1:0".parse().unwrap();
    let mut behind_nat = config("a", &[]);
    behind_nat.advertise = "192.0.2.1:17946".parse().unwrap();
    behind_nat.metadata = Metadata::new("web").unwrap();
    let (agent, _) = Agent::bind_serf(behind_nat.clone(), Options::default(), any_port)
        .await
        .unwrap();
    assert_eq!(agent.members()[0].addr, behind_nat.advertise);
    assert_eq!(agent.members()[0].metadata, behind_nat.metadata);

    let (agent, _) = start_agent("a", &[]).await;
    assert_eq!(agent.members()[0].addr, agent.local_addr());

    let mut long_label = config("a", &[]);
    long_label.label = "x".repeat(256);
    let mut with_messages = config("a", &[]);
    with_messages.user_messages = true;
    for (config, addr, setting) in [
        (config("a", &[]), "0.0.0.0:0".parse().unwrap(), "advertise"),
        (long_label, any_port, "label"),
        (with_messages, any_port, "user_messages"),
    ] {
        let error = Agent::bind_serf(config, Options::default(), addr)
            .await
            .unwrap_err();
        assert!(error.to_string().contains(setting), "{error}");
    }
}

/// nomad#20309.
#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_failed_join_names_the_settings_that_must_match() {
    let keys = [Key::new([1; 32]).unwrap()];
    let (seed, _events) = start_agent("seed", &keys).await;
    let other_key = config("a", &[Key::new([2; 32]).unwrap()]);
    let mut other_label = config("a", &keys);
    other_label.label = "staging".into();

    for (config, setting) in [
        (other_key, "keys"),
        (config("a", &[]), "keys"),
        (other_label, "label"),
    ] {
        let any_port = "127.0.0.1:0".parse().unwrap();
        let (agent, mut events) = Agent::bind(config, any_port).await.unwrap();
        agent.join(vec![seed.local_addr()]);
        let error = loop {
            if let Event::JoinFailed { error, .. } = events.recv().await.unwrap() {
                break error;
            }
        };
        assert!(error.to_string().contains(setting), "{error}");
    }
}
