//! The name server of a task, with the task's rules: `cargo bench -p swarm-node --bench dns`.
//!
//! Median, least and most of several rounds. `-- --json` prints one object. The latency is that of
//! one client which waits for each answer. The CPU time of the server is that of all threads but
//! the clients'.
#![expect(clippy::print_stdout, reason = "a benchmark prints")]
#![allow(
    clippy::cast_precision_loss,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::unwrap_used,
    clippy::indexing_slicing,
    dead_code,
    reason = "a benchmark"
)]

#[path = "../src/dns/port_rules.rs"]
mod port_rules;
#[path = "../src/dns/server.rs"]
mod server;
#[path = "../src/dns/upstream.rs"]
mod upstream;

use std::{
    net::UdpSocket,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use nix::time::{ClockId, clock_gettime};
use overlay_lb::swarm::{Endpoint, Phase, View, dns};
use overlay_linux::{
    link::{Desired, Link, LinkName, Netlink, Ownership},
    netns::NetNs,
    nft::{Nft, Ruleset, TableKey},
    userns::{self, Namespaces},
};

const ROUNDS: usize = 7;
const QUERIES: usize = 20_000;
/// Queries that a client sends before it waits for the answers.
const WINDOW: usize = 32;

/// What is measured, and the limit and the goal.
const ROWS: [(&str, &str, f64, f64); 3] = [
    ("dns/latency/median", "us", 0.0, 0.0),
    ("dns/latency/p99", "us", 200.0, 100.0),
    ("dns/answers_per_second_and_core", "", 100_000.0, 200_000.0),
];

fn main() {
    if !nix::unistd::geteuid().is_root() {
        userns::enter_as_root().unwrap();
    }
    userns::unshare(Namespaces::NETWORK).unwrap();
    let mut desired = Desired::default();
    desired
        .links
        .insert(LinkName::new("lo").unwrap(), Link::existing());
    assert!(
        Netlink::open()
            .unwrap()
            .reconcile(&Ownership::new("lo"), &desired)
            .unwrap()
            .is_ok()
    );
    let mut rules = Ruleset::default();
    port_rules::translate_port(&mut rules, TableKey::ip("dns"));
    Nft::open().unwrap().reconcile(&rules).unwrap();

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    let netns = NetNs::current().unwrap();
    let view = view();
    let resolver = move |question: dns::Question<'_>| dns::answer(&[&view], question);
    runtime.spawn(async move { server::run(Arc::new(resolver), &netns, Arc::new([])).await });

    let is_served = (0..100).any(|_| {
        thread::sleep(Duration::from_millis(10));
        let client = client();
        client
            .send(&query(0))
            .and_then(|_| client.recv(&mut [0; 1500]))
            .is_ok()
    });
    assert!(is_served, "the name server does not answer");
    let mut results: [Vec<f64>; 3] = Default::default();
    for _ in 0..ROUNDS {
        let mut latencies = thread::spawn(latencies).join().unwrap();
        latencies.sort();
        for (numbers, latency) in results
            .iter_mut()
            .zip([latencies[QUERIES / 2], latencies[QUERIES * 99 / 100]])
        {
            numbers.push(latency.as_secs_f64() * 1e6);
        }
        let start = cpu_time(ClockId::CLOCK_PROCESS_CPUTIME_ID);
        let of_client = thread::spawn(flood).join().unwrap();
        let of_server = cpu_time(ClockId::CLOCK_PROCESS_CPUTIME_ID) - start - of_client;
        results[2].push(QUERIES as f64 / of_server.as_secs_f64());
    }
    print(results);
}

fn print(mut results: [Vec<f64>; 3]) {
    results
        .iter_mut()
        .for_each(|numbers| numbers.sort_by(f64::total_cmp));
    let rows = ROWS.iter().zip(&results).map(|((what, unit, must, aim), numbers)| {
        let [median, min, max] = [ROUNDS / 2, 0, ROUNDS - 1].map(|at| numbers[at]);
        if std::env::args().any(|arg| arg == "--json") {
            format!(
                r#"{{"what":"{what}","median":{median:.1},"min":{min:.1},"max":{max:.1},"unit":"{unit}"}}"#
            )
        } else {
            format!("{what:34} {median:9.1} {min:9.1} {max:9.1} {unit:4} {must:7} {aim:7}")
        }
    });
    let rows: Vec<String> = rows.collect();
    if std::env::args().any(|arg| arg == "--json") {
        println!(
            r#"{{"benchmark":"dns","rounds":{ROUNDS},"rows":[{}]}}"#,
            rows.join(",")
        );
    } else {
        println!(
            "{:34} {:>9} {:>9} {:>9} {:>12} {:>7}",
            "", "median", "min", "max", "must", "aim"
        );
        println!("{}", rows.join("\n"));
    }
}

fn latencies() -> Vec<Duration> {
    let (socket, mut buffer) = (client(), [0; 1500]);
    let ask = |number| {
        let start = Instant::now();
        socket.send(&query(number)).unwrap();
        socket.recv(&mut buffer).unwrap();
        start.elapsed()
    };
    (0..QUERIES).map(ask).collect()
}

/// Keeps the server busy. Returns the CPU time of this thread.
fn flood() -> Duration {
    let (socket, mut buffer) = (client(), [0; 1500]);
    let queries: Vec<Vec<u8>> = (0..WINDOW).map(query).collect();
    for _ in 0..QUERIES / WINDOW {
        for query in &queries {
            socket.send(query).unwrap();
        }
        for _ in &queries {
            socket.recv(&mut buffer).unwrap();
        }
    }
    cpu_time(ClockId::CLOCK_THREAD_CPUTIME_ID)
}

fn client() -> UdpSocket {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket
        .set_read_timeout(Some(Duration::from_secs(5)))
        .unwrap();
    socket.connect((server::ADDR, 53)).unwrap();
    socket
}

/// Asks for a virtual IP, the tasks of a service, or one task.
fn query(number: usize) -> Vec<u8> {
    let service = format!("service-{}", number % 100);
    let labels = [
        vec![&*service],
        vec!["tasks", &service],
        vec!["3", &service],
    ];
    let mut packet = b"\x12\x34\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00".to_vec();
    for label in &labels[number % 3] {
        packet.push(label.len().try_into().unwrap());
        packet.extend_from_slice(label.as_bytes());
    }
    packet.extend_from_slice(&[0, 0, 1, 0, 1]);
    packet
}

/// 100 services with 10 tasks each.
fn view() -> View {
    let tasks = (0..1000_u16).map(|index| {
        let (service, slot) = (index / 10, index % 10);
        let [high, low] = index.to_be_bytes();
        let mut task = Endpoint::new(index.to_string(), "node-1", Phase::Ready);
        task.service_id = service.to_string();
        task.service_name = format!("service-{service}");
        task.container_name = format!("service-{service}.{slot}.x");
        task.addresses = vec![[10, 1, high, low].into()];
        task.vips = vec![[10, 2, 0, service.try_into().unwrap()].into()];
        task
    });
    View::new(tasks)
}

fn cpu_time(clock: ClockId) -> Duration {
    clock_gettime(clock).unwrap().into()
}
