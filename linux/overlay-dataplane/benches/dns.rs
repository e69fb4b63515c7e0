//! The DNS server of a workload, with its rules: `cargo bench -p overlay-dataplane --bench dns`.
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
    reason = "a benchmark"
)]

use std::{
    net::UdpSocket,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use nix::time::{ClockId, clock_gettime};
use overlay_dataplane::{
    Config, DataPlane, Endpoint, Host, Interface, NetNs, Network, Service, State, Vni, Workload,
    dns,
};
use overlay_lab::Lab;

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

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let mut lab = Lab::new().unwrap();
    let host = lab
        .add_host("host", &["192.0.2.1/24".parse().unwrap()])
        .unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::new("host", host.addr(), dir.path());
    config.check_interval = Duration::from_secs(3600);
    let plane = host.run(|| DataPlane::start(config)).unwrap().unwrap();

    let netns = Arc::new(NetNs::create().unwrap());
    plane.update(|state| describe(state, Arc::clone(&netns)));
    plane.sync().await.check().unwrap();
    netns.enter().unwrap();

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
    socket.connect((dns::SERVER_ADDR, 53)).unwrap();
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

/// 100 services with 10 members each, and the client.
fn describe(state: &mut State, client: Arc<NetNs>) {
    let network = Network::new(Vni::new(1).unwrap(), "10.0.0.0/8".parse().unwrap());
    state.set_network("app", network).unwrap();
    state.set_host("other", Host::new([192, 0, 2, 2].into()));

    for number in 0..100 {
        let name = format!("service-{number}");
        let service = Service::new(&name).with_vip("app", [10, 2, 0, number].into());
        state.set_service(name.as_str(), service);

        for slot in 0..10 {
            let interface = Interface::new("app", [10, 1, number, slot].into());
            let endpoint = Endpoint::new("other", interface).member_of(name.as_str());
            state
                .set_endpoint(format!("{name}.{slot}.x"), endpoint)
                .unwrap();
        }
    }

    let interface = Interface::new("app", [10, 3, 0, 1].into());
    state
        .set_workload("client", Workload::new(client, [interface]))
        .unwrap();
}

fn cpu_time(clock: ClockId) -> Duration {
    clock_gettime(clock).unwrap().into()
}
