//! A mixed cluster whose members reach each other through a relay that drops datagrams.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use overlay_gossip::tokio::{Agent, Events};
use overlay_gossip::{Event, serf};
use rand::{RngExt, SeedableRng};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream, UdpSocket};

use super::serf_agent::SerfAgent;
use super::{addr, config, ip, wait_until};

/// Number of agents of each kind.
const AGENTS: u8 = 10;
const LOSS_PERCENT: u32 = 10;

#[test(slow, programs("serf"))]
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn ten_percent_packet_loss_causes_no_false_deaths() {
    let bound: Vec<SocketAddr> = (1..=2 * AGENTS).map(|i| addr(79, i)).collect();
    let advertised: Vec<SocketAddr> = (1..=2 * AGENTS).map(|i| addr(80, i)).collect();
    let relay = Relay::start(&bound, &advertised).await;
    let seed = advertised[usize::from(AGENTS)];
    let mut agents = Vec::new();
    for i in AGENTS + 1..=2 * AGENTS {
        let mut config = config(&format!("ours{i}"), &[]);
        let index = usize::from(i) - 1;
        config.advertise = advertised[index];
        let (agent, events) = Agent::bind_serf(config, serf::Options::default(), bound[index])
            .await
            .unwrap();
        agent.join(vec![seed]);
        agents.push((agent, events));
    }
    let mut serf_agents = Vec::new();
    for i in 1..=AGENTS {
        let advertise = format!("-advertise={}", ip(80, i));
        let join = format!("-retry-join={seed}");
        let args = [&*advertise, &*join, "-retry-interval=1s"];
        let agent = SerfAgent::start(&ip(79, i), &format!("real{i}"), &args);
        serf_agents.push(agent);
    }
    let count = usize::from(2 * AGENTS);
    let start = Instant::now();
    wait_until("all know all", 30, || {
        agents
            .iter()
            .all(|(agent, _)| agent.stats().members_up == count)
    })
    .await;
    println!(
        "{count} members know each other after {:?}",
        start.elapsed()
    );
    agents[0]
        .0
        .send_event("lossy", "x".into(), false)
        .await
        .unwrap();
    tokio::time::sleep(Duration::from_secs(15)).await;

    // Gossip can miss a member, which then gets the event with a push/pull.
    let mut user_events = vec![0usize; agents.len()];
    wait_until("all have the event", 60, || {
        for ((_, events), received) in agents.iter_mut().zip(&mut user_events) {
            *received += count_user_events(events);
        }
        let has_event = |agent: &SerfAgent| agent.log().contains("user-event: lossy");
        !user_events.contains(&0) && serf_agents.iter().all(has_event)
    })
    .await;
    wait_until("serf knows all", 60, || {
        let members = serf_agents[0].call(&["members"]);
        let alive = members
            .lines()
            .filter(|line| line.split_whitespace().nth(2) == Some("alive"));
        alive.count() == count
    })
    .await;

    for ((agent, events), received) in agents.iter_mut().zip(user_events) {
        assert_eq!(agent.stats().malformed, 0);
        let received = received + count_user_events(events);
        assert_eq!(
            (agent.stats().members_up, received),
            (count, 1),
            "{}",
            agent.name()
        );
    }
    for agent in &serf_agents {
        assert_eq!(agent.errors(), Vec::<String>::new());
        let log = agent.log();
        assert!(!log.contains("EventMemberFailed"), "{log}");
        assert_eq!(log.matches("user-event: lossy").count(), 1, "{log}");
    }
    let (forwarded, dropped) = relay.counts();
    println!("{forwarded} datagrams forwarded, {dropped} dropped");
    assert!(dropped * 20 > forwarded);
}

/// Takes the events that have arrived. Panics if a member was declared dead.
fn count_user_events(events: &mut Events) -> usize {
    let mut count = 0;
    while let Ok(event) = events.try_recv() {
        match event {
            Event::MemberDead { name, evidence } => panic!("{name} is alive: {evidence:?}"),
            Event::Serf(serf::Event::User(_)) => count += 1,
            _ => {}
        }
    }
    count
}

struct Relay {
    forwarded: Arc<AtomicUsize>,
    dropped: Arc<AtomicUsize>,
}

impl Relay {
    /// Forwards what is sent to `advertised[i]` to `bound[i]`. The source address is the advertised
    /// one of the sender.
    async fn start(bound: &[SocketAddr], advertised: &[SocketAddr]) -> Self {
        let relay = Self {
            forwarded: Arc::default(),
            dropped: Arc::default(),
        };
        let mut sockets = Vec::new();
        for addr in advertised {
            sockets.push(UdpSocket::bind(addr).await.unwrap());
        }
        let (sockets, bound): (Arc<[UdpSocket]>, Arc<[SocketAddr]>) =
            (sockets.into(), bound.into());
        for i in 0..advertised.len() {
            let listener = TcpListener::bind(advertised[i]).await.unwrap();
            tokio::spawn(forward_streams(listener, bound[i]));
            let (sockets, bound) = (Arc::clone(&sockets), Arc::clone(&bound));
            let (forwarded, dropped) = (Arc::clone(&relay.forwarded), Arc::clone(&relay.dropped));
            tokio::spawn(async move {
                let mut rng = rand::rngs::StdRng::seed_from_u64(i as u64);
                let mut buffer = vec![0; 65_536];
                loop {
                    // Errors are ICMP messages about stopped members.
                    let Ok((len, from)) = sockets[i].recv_from(&mut buffer).await else {
                        continue;
                    };
                    if rng.random_range(0..100) < LOSS_PERCENT {
                        dropped.fetch_add(1, Ordering::Relaxed);
                        continue;
                    }
                    let sender = bound.iter().position(|addr| *addr == from).unwrap_or(i);
                    let _ = sockets[sender].send_to(&buffer[..len], bound[i]).await;
                    forwarded.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        relay
    }

    /// Numbers of forwarded and dropped datagrams.
    fn counts(&self) -> (usize, usize) {
        (
            self.forwarded.load(Ordering::Relaxed),
            self.dropped.load(Ordering::Relaxed),
        )
    }
}

async fn forward_streams(listener: TcpListener, to: SocketAddr) {
    while let Ok((mut client, _)) = listener.accept().await {
        tokio::spawn(async move {
            if let Ok(mut server) = TcpStream::connect(to).await {
                let _ = copy_bidirectional(&mut client, &mut server).await;
            }
        });
    }
}
