//! What flows and DNS queries cost, in CPU time of the thread, and what a change moves:
//! `cargo bench -p overlay-lb`.
//!
//! Median, least and most of several rounds, the rows taken in turn within each round. `-- pick`
//! runs only the rows whose names contain `pick`; `-- --json` prints one object.
#![expect(clippy::print_stdout, reason = "a benchmark prints")]
#![allow(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a benchmark"
)]

use std::{
    collections::BTreeMap,
    hint::black_box,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use nix::time::{ClockId, clock_gettime};
use overlay_lb::{
    Backend, Balancer, Config, Flow, Policy, Verdict, slots,
    swarm::{
        Endpoint, Phase, View,
        dns::{Query, answer},
    },
};

/// One number, what it must be at most, and what it should be.
struct Row {
    what: &'static str,
    unit: &'static str,
    must: f64,
    aim: f64,
    run: fn(&mut Bench) -> f64,
}

const ROWS: [Row; 13] = [
    Row {
        what: "memory_latency/128_MiB",
        unit: "ns",
        must: 0.0,
        aim: 0.0,
        run: |bench| memory_latency(&bench.chain),
    },
    Row {
        what: "pick/16000_flows",
        unit: "ns",
        must: 30.0,
        aim: 20.0,
        run: |bench| bench.few.time(pick),
    },
    Row {
        what: "pick/4000000_flows",
        unit: "ns",
        must: 100.0,
        aim: 70.0,
        run: |bench| bench.many.time(pick),
    },
    Row {
        what: "pick_batch/16000_flows",
        unit: "ns",
        must: 30.0,
        aim: 20.0,
        run: |bench| bench.few.time(pick_batch),
    },
    Row {
        what: "pick_batch/4000000_flows",
        unit: "ns",
        must: 100.0,
        aim: 70.0,
        run: |bench| bench.many.time(pick_batch),
    },
    Row {
        what: "open_and_close",
        unit: "ns",
        must: 0.0,
        aim: 0.0,
        run: |bench| bench.few.time(open),
    },
    Row {
        what: "dns/answer",
        unit: "us",
        must: 10.0,
        aim: 5.0,
        run: |bench| dns(&bench.view),
    },
    Row {
        what: "moved/1_to_10_backends",
        unit: "%",
        must: 1.0,
        aim: 0.5,
        run: |_| moved(1..=10),
    },
    Row {
        what: "moved/11_to_100_backends",
        unit: "%",
        must: 1.0,
        aim: 0.5,
        run: |_| moved((15..=100).step_by(5)),
    },
    Row {
        what: "moved/101_to_500_backends",
        unit: "%",
        must: 1.0,
        aim: 0.5,
        run: |_| moved((125..=500).step_by(25)),
    },
    Row {
        what: "load/10_backends/max_to_mean",
        unit: "",
        must: 0.0,
        aim: 0.0,
        run: |_| load(10),
    },
    Row {
        what: "load/100_backends/max_to_mean",
        unit: "",
        must: 0.0,
        aim: 0.0,
        run: |_| load(100),
    },
    Row {
        what: "load/500_backends/max_to_mean",
        unit: "",
        must: 0.0,
        aim: 0.0,
        run: |_| load(500),
    },
];

const ROUNDS: usize = 5;

fn main() {
    let names: Vec<String> = std::env::args()
        .skip(1)
        .filter(|arg| !arg.starts_with("--"))
        .collect();
    let is_chosen =
        |row: &&Row| names.is_empty() || names.iter().any(|name| row.what.contains(name));
    let rows: Vec<&Row> = ROWS.iter().filter(is_chosen).collect();
    let mut bench = Bench::new();
    let mut results: Vec<Vec<f64>> = rows.iter().map(|_| Vec::new()).collect();
    for _ in 0..ROUNDS {
        for (row, numbers) in rows.iter().zip(&mut results) {
            numbers.push((row.run)(&mut bench));
        }
    }
    results
        .iter_mut()
        .for_each(|numbers| numbers.sort_by(f64::total_cmp));
    let rows = rows
        .into_iter()
        .zip(&results)
        .map(|(row, numbers)| (row, [ROUNDS / 2, 0, ROUNDS - 1].map(|at| numbers[at])));
    if std::env::args().any(|arg| arg == "--json") {
        let rows: Vec<String> = rows.map(|(row, numbers)| json(row, numbers)).collect();
        println!(
            r#"{{"benchmark":"lb","rounds":{ROUNDS},"rows":[{}]}}"#,
            rows.join(",")
        );
    } else {
        println!(
            "{:38} {:>9} {:>9} {:>9}      {:>5} {:>5}",
            "", "median", "min", "max", "must", "aim"
        );
        for (
            Row {
                what,
                unit,
                must,
                aim,
                ..
            },
            [median, min, max],
        ) in rows
        {
            let goal = if *must > 0.0 {
                format!("{must:5} {aim:5}")
            } else {
                String::new()
            };
            println!("{what:38} {median:9.2} {min:9.2} {max:9.2} {unit:4} {goal}");
        }
    }
}

fn json(
    Row {
        what,
        unit,
        must,
        aim,
        ..
    }: &Row,
    [median, min, max]: [f64; 3],
) -> String {
    let goal = if *must > 0.0 {
        format!(r#","must":{must},"aim":{aim}"#)
    } else {
        String::new()
    };
    format!(
        r#"{{"what":"{what}","median":{median:.2},"min":{min:.2},"max":{max:.2},"unit":"{unit}"{goal}}}"#
    )
}

struct Bench {
    few: Flows,
    many: Flows,
    chain: Vec<CacheLine>,
    view: View,
}

/// Contains the position of the next one.
#[derive(Clone, Copy)]
#[repr(align(64))]
struct CacheLine(u32);

/// A balancer and the numbers of the flows that it knows, in random order.
struct Flows {
    balancer: Balancer<u32, u32>,
    numbers: Vec<u32>,
    next: usize,
}

impl Bench {
    fn new() -> Self {
        let (few, many) = (Flows::new(16_000), Flows::new(4_000_000));
        Self {
            few,
            many,
            chain: chain(2 << 20),
            view: view(),
        }
    }
}

impl Flows {
    fn new(count: u32) -> Self {
        let mut config = Config::default();
        config.max_flows = count as usize;
        config.handshake_timeout = Some(Duration::from_secs(60));
        let mut balancer = Balancer::new(config, 1);
        for service in 0..10 {
            balancer.set_service(service, &[], Policy::Maglev).unwrap();
            for id in 0..10 {
                balancer
                    .set_backend(&service, id, Backend::new(backend(service, id)))
                    .unwrap();
            }
        }
        let mut numbers: Vec<u32> = (0..count).collect();
        shuffle(&mut numbers, |last| last + 1);
        for number in &numbers {
            let (service, flow) = packet(*number);
            assert!(matches!(
                balancer.pick(Duration::ZERO, &service, flow),
                Verdict::Forward(_)
            ));
        }
        Self {
            balancer,
            numbers,
            next: 0,
        }
    }

    /// CPU time in ns for each of many packets. They are in the processor's cache, as if a network
    /// card had just written them.
    fn time(&mut self, run: impl Fn(&mut Balancer<u32, u32>, &[(u32, Flow)])) -> f64 {
        let mut time = 0.0;
        for _ in 0..PICKS / BURST {
            let burst = self.numbers.iter().cycle().skip(self.next).take(BURST);
            let packets: Vec<(u32, Flow)> = burst.map(|number| packet(*number)).collect();
            self.next = (self.next + BURST) % self.numbers.len();
            let start = cpu_time();
            run(&mut self.balancer, &packets);
            time += cpu_time() - start;
        }
        time * 1e9 / PICKS as f64
    }
}

const PICKS: usize = 1_000_000;
const BURST: usize = 1_000;

fn pick(balancer: &mut Balancer<u32, u32>, packets: &[(u32, Flow)]) {
    for (service, flow) in packets {
        let _ = black_box(balancer.pick(Duration::ZERO, service, *flow));
    }
}

fn pick_batch(balancer: &mut Balancer<u32, u32>, packets: &[(u32, Flow)]) {
    let mut verdicts = Vec::new();
    for packets in packets.chunks(32) {
        balancer.pick_batch(Duration::ZERO, packets, &mut verdicts);
        black_box(&verdicts);
    }
}

/// Each connection ends, and its client opens another one from the same port.
fn open(balancer: &mut Balancer<u32, u32>, packets: &[(u32, Flow)]) {
    for (service, flow) in packets {
        balancer.close(Duration::ZERO, *flow, Duration::ZERO);
        let _ = black_box(balancer.open(Duration::ZERO, service, *flow));
    }
}

fn packet(number: u32) -> (u32, Flow) {
    let port = (number % 50_000 + 10_000) as u16;
    let client = SocketAddr::from((Ipv4Addr::from_bits(0xc600_0000 + number / 50_000), port));
    (number % 10, Flow::tcp(client, frontend(number % 10)))
}

/// One cycle through all cache lines, in random order.
fn chain(len: u32) -> Vec<CacheLine> {
    let mut chain: Vec<CacheLine> = (0..len).map(CacheLine).collect();
    shuffle(&mut chain, |last| last);
    chain
}

/// The time until a random cache line is loaded, if the processor waits for each before the next
/// one.
fn memory_latency(chain: &[CacheLine]) -> f64 {
    let start = cpu_time();
    black_box((0..PICKS).fold(0, |at, _| chain[at].0 as usize));
    (cpu_time() - start) * 1e9 / PICKS as f64
}

/// Swaps each element with one of the first `limit(its position)`.
fn shuffle<T>(list: &mut [T], limit: impl Fn(usize) -> usize) {
    let mut random = 1_u64;
    for last in (1..list.len()).rev() {
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        list.swap(last, (random >> 33) as usize % limit(last));
    }
}

/// From the query's bytes to the answer's.
fn dns(view: &View) -> f64 {
    const QUERIES: usize = 10_000;
    let query = |number: usize| {
        let name = format!("\x0aservice-{:02}\0", number % 100);
        let name = if number.is_multiple_of(2) {
            name
        } else {
            format!("\x05tasks{name}")
        };
        [
            b"\x12\x34\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00",
            name.as_bytes(),
            b"\x00\x01\x00\x01",
        ]
        .concat()
    };
    let queries: Vec<Vec<u8>> = (0..QUERIES).map(query).collect();
    let start = cpu_time();
    for packet in &queries {
        let query = Query::parse(packet).unwrap();
        black_box(query.reply(&answer(&[view], query.question()), query.max_udp_len()));
    }
    (cpu_time() - start) * 1e6 / QUERIES as f64
}

/// 100 services with 10 tasks each.
fn view() -> View {
    View::new((0..1_000_u32).map(|index| {
        let mut task = Endpoint::new(index.to_string(), "node-1", Phase::Ready);
        task.service_id = (index / 10).to_string();
        task.service_name = format!("service-{:02}", index / 10);
        task.addresses = vec![backend(index, 0).ip()];
        task.vips = vec![frontend(index / 10).ip()];
        task
    }))
}

/// The largest share of all flows that moves although its backend stays, when one backend joins or
/// leaves.
fn moved(counts: impl Iterator<Item = usize>) -> f64 {
    let share = |count| {
        let moved = (0..4).map(|seed| {
            let before = names(count + 1, seed);
            let mut after = before.clone();
            let (changed, _) = after.pop_first().unwrap();
            let (before, after) = (slots(&before, 2_048), slots(&after, 2_048));
            let kept = before
                .iter()
                .zip(&after)
                .filter(|(before, after)| **before != changed && before != after);
            kept.count() as f64 * 100.0 / 2_048.0
        });
        moved.sum::<f64>() / 4.0
    };
    counts.map(share).fold(0.0, f64::max)
}

fn load(count: usize) -> f64 {
    let mut shares: BTreeMap<String, usize> = BTreeMap::new();
    slots(&names(count, 0), 2_048)
        .into_iter()
        .for_each(|name| *shares.entry(name).or_default() += 1);
    *shares.values().max().unwrap() as f64 * count as f64 / 2_048.0
}

fn names(count: usize, seed: usize) -> BTreeMap<String, u32> {
    (0..count)
        .map(|index| (format!("{seed}-backend-{index}"), 1))
        .collect()
}

fn frontend(service: u32) -> SocketAddr {
    (Ipv4Addr::from_bits(0x0a00_0000 + service), 80).into()
}

fn backend(service: u32, id: u32) -> SocketAddr {
    (Ipv4Addr::from_bits(0x0b00_0000 + service * 16 + id), 8080).into()
}

fn cpu_time() -> f64 {
    let time = Duration::from(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).unwrap());
    time.as_secs_f64()
}
