//! Injects random faults between two tasks, and checks a single `trace` against each of them.
//!
//! `TRACE_FAULTS=200` runs the long form, with 50 clean runs. `TRACE_SEED` selects other faults.

use std::{env, fmt::Write as _, thread};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::Value;
use test_harness::wait_until;

use super::{
    TIMEOUT,
    links::{run_in, switch_namespace},
    trace::{run, wait_for_tasks},
};
use crate::common::{Cluster, User};

/// Two nodes of their own, so that concurrent faults do not affect each other.
struct Lane<'a> {
    cluster: &'a Cluster,
    index: usize,
    switch: String,
}

#[derive(Clone, Copy, Debug)]
struct Traffic {
    network: &'static str,
    protocol: &'static str,
}

#[derive(Debug)]
struct Fault {
    traffic: Traffic,
    /// The fault lies between `CHECKPOINTS[hop]` and the next one.
    hop: usize,
    is_reply: bool,
    corrupts: bool,
    hook: &'static str,
    rule: String,
}

#[test(
    variant,
    programs("docker", "nsenter", "nft", "ip", "/usr/bin/python3")
)]
fn trace_locates_random_faults_and_raises_no_false_alarm() {
    let faults = setting("TRACE_FAULTS", 12);
    let seed = setting("TRACE_SEED", 1);
    let lanes = if faults < 50 { 2 } else { 5 };

    let cluster = &Cluster::start(User::current(), 2 * lanes);
    cluster.create_swarm("worker");
    for network in ["plain", "--opt encrypted encrypted"] {
        cluster
            .docker(0, &format!("network create -d overlay {network}"))
            .expect_success();
    }

    let runs = faults.div_ceil(lanes);
    thread::scope(|scope| {
        for index in 0..lanes {
            let rng = StdRng::seed_from_u64((seed * 100 + index) as u64);
            scope.spawn(move || Lane::start(cluster, index).run(runs, rng));
        }
    });
    println!(
        "{} faults at the exact hop; {} clean runs",
        runs * lanes,
        runs.div_ceil(4) * lanes
    );
}

impl<'a> Lane<'a> {
    fn start(cluster: &'a Cluster, index: usize) -> Self {
        let nodes = [2 * index, 2 * index + 1].map(|position| &cluster.nodes[position]);
        let ports = format!("-p 900{index}:80 -p 900{index}:80/udp");

        for (role, node, ports) in [
            ("client", nodes[0], ""),
            ("server", nodes[1], ports.as_str()),
        ] {
            let name = format!("{role}{index}");
            let line = format!(
                "service create -d --name {name} --network plain --network encrypted {ports} \
                 --constraint node.hostname=={} host:///usr/bin/python3 -c",
                node.name
            );
            cluster
                .docker_args(0, &Vec::from_iter(line.split_whitespace().chain([SERVER])))
                .expect_success();
            wait_for_tasks(cluster, &name);
        }

        let lane = Self {
            cluster,
            index,
            switch: switch_namespace(cluster),
        };
        for network in ["plain", "encrypted", "ingress"] {
            wait_until("a real client works", TIMEOUT, || {
                lane.works(
                    Traffic {
                        network,
                        protocol: "tcp",
                    },
                    1,
                )
            });
        }
        lane
    }

    fn run(&self, faults: usize, mut rng: StdRng) {
        for round in 0..faults {
            if round % 4 == 0 {
                let trace = self.trace(Traffic::random(&mut rng));
                let steps = trace["steps"].as_array().unwrap();
                assert!(
                    trace["connected"] == true && steps.iter().all(|step| step["remedy"].is_null()),
                    "{trace:#}"
                );
            }

            let fault = Fault::random(&mut rng);
            let table = self.inject(&fault);
            assert!(!self.works(fault.traffic, 200), "{fault:?} is harmless");
            fault.check(&self.trace(fault.traffic));
            self.nft(fault.hop, &format!("delete table {table}"));
        }
    }

    /// Returns the table that holds the fault.
    fn inject(&self, fault: &Fault) -> String {
        let family = if fault.hop == SWITCH {
            "bridge"
        } else {
            "inet"
        };
        let table = format!("{family} fault{}", self.index);

        let mut rule = String::new();
        if fault.is_in_tunnel() {
            let [from, to] = [fault.is_reply, !fault.is_reply]
                .map(|is_reply| &self.cluster.nodes[2 * self.index + usize::from(is_reply)].addr);
            write!(rule, "ip saddr {from} ip daddr {to} udp dport 4789 ").unwrap();
        }
        rule += &fault.rule;

        let hook = fault.hook;
        self.nft(
            fault.hop,
            &format!(
                "table {table} {{ chain c {{ type filter hook {hook} priority 0; {rule}; }}; }}"
            ),
        );
        table
    }

    fn nft(&self, hop: usize, script: &str) {
        let (node, task) = if hop < SWITCH {
            (2 * self.index, "client")
        } else {
            (2 * self.index + 1, "server")
        };
        match hop {
            SWITCH => run_in(self.cluster, &self.switch, &["nft", script]).expect_success(),
            1 | 3 => run(self.cluster, node, &format!("nft '{script}'")),
            _ => run(
                self.cluster,
                node,
                &format!("swarm-bin enter {task}{} -- nft '{script}'", self.index),
            ),
        };
    }

    /// Whether an ordinary client gets its data back on this many connections.
    fn works(&self, traffic: Traffic, flows: usize) -> bool {
        let client = format!("client{}", self.index);
        let arguments = [self.destination(traffic), flows.to_string()];
        let args = [
            "enter",
            &client,
            "--",
            "/usr/bin/python3",
            "-Sc",
            CLIENT,
            &arguments[0],
            &arguments[1],
        ];
        self.cluster.swarm_bin_args(2 * self.index, &args).succeeded
    }

    fn trace(&self, traffic: Traffic) -> Value {
        let line = format!(
            "trace --json client{} {}",
            self.index,
            self.destination(traffic)
        );
        let output = self.cluster.swarm_bin(0, &line);
        serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    }

    fn destination(&self, Traffic { network, protocol }: Traffic) -> String {
        let index = self.index;
        match network {
            "ingress" => format!(
                "{}:900{index}/{protocol}",
                self.cluster.nodes[2 * index].addr
            ),
            _ => format!("server{index}.{network}:80/{protocol}"),
        }
    }
}

impl Traffic {
    fn random(rng: &mut StdRng) -> Self {
        let network = match rng.random_range(0..10) {
            0..3 => "encrypted",
            3..6 => "ingress",
            _ => "plain",
        };
        Self {
            network,
            protocol: ["tcp", "tcp", "udp"].choose(rng).unwrap(),
        }
    }
}

impl Fault {
    fn random(rng: &mut StdRng) -> Self {
        let hop = rng.random_range(0..5);
        let is_reply: bool = rng.random();
        let hooks = match hop {
            SWITCH => ["prerouting", "forward"],
            _ if (hop < SWITCH) == is_reply => ["prerouting", "input"],
            _ => ["output", "postrouting"],
        };
        let mut fault = Self {
            traffic: Traffic::random(rng),
            hop,
            is_reply,
            corrupts: rng.random_bool(0.3),
            hook: hooks.choose(rng).unwrap(),
            rule: String::new(),
        };

        // DNS on loopback is left alone, and so are the path MTU probes, which have no VNI flag and
        // would make the nodes work around a size limit.
        let scope = if fault.is_in_tunnel() {
            "@th,64,8 & 8 == 8"
        } else {
            "ip saddr != 127.0.0.0/8 meta l4proto { tcp, udp }"
        };
        let action = if fault.corrupts {
            format!("{} set 0x0101", fault.field(36))
        } else {
            "drop".to_owned()
        };
        fault.rule = format!("{scope} {} {action}", fault.selector(rng));

        // Sometimes drop the whole tunnel, with a rule that is simple enough to be identified.
        if fault.is_in_tunnel() && !fault.corrupts && rng.random_bool(0.15) {
            fault.rule = action;
        }
        fault
    }

    /// Selects packets by size, probability, flow, port or protocol.
    fn selector(&self, rng: &mut StdRng) -> String {
        let mut selectors = vec![
            format!("ip length > {}", rng.random_range(300..1200)),
            "ip length < 250".to_owned(),
            format!("numgen random mod 100 < {}", rng.random_range(20..90)),
        ];

        if !self.is_hidden() {
            let (client_port, server_port) = if self.is_reply { (2, 0) } else { (0, 2) };
            let protocol = if self.traffic.protocol == "tcp" {
                6
            } else {
                17
            };
            let protocol_field = if self.is_in_tunnel() {
                "@th,312,8"
            } else {
                "@nh,72,8"
            };
            selectors.extend([
                format!(
                    "{} & 3 == {}",
                    self.field(client_port),
                    rng.random_range(0..4)
                ),
                format!("{} & 0xc000 == 0", self.field(server_port)),
                format!("{protocol_field} {protocol}"),
            ]);
            if self.is_in_tunnel() {
                selectors.push(format!("udp sport & 3 == {}", rng.random_range(0..4)));
            }
        }
        selectors.choose(rng).unwrap().clone()
    }

    /// Two bytes at this offset from the task's TCP or UDP header.
    fn field(&self, offset: usize) -> String {
        let outer_headers = if self.is_in_tunnel() {
            8 + 8 + 14 + 20
        } else {
            0
        };
        format!("@th,{},16", (outer_headers + offset) * 8)
    }

    fn is_in_tunnel(&self) -> bool {
        (1..=3).contains(&self.hop)
    }

    /// The ingress network is encrypted too, because the servers are in an encrypted network.
    fn is_hidden(&self) -> bool {
        self.is_in_tunnel() && self.traffic.network != "plain"
    }

    /// Asserts that the trace tells the truth, and finds the exact hop.
    fn check(&self, trace: &Value) {
        let context = format!("{self:?}: {trace:#}");
        let step = trace["steps"].as_array().unwrap().last().unwrap();
        assert_eq!(trace["connected"], false, "{context}");
        assert_eq!(
            step["kind"],
            if self.is_reply { "reply" } else { "request" },
            "{context}"
        );

        let remedy = step["remedy"].as_str().unwrap();
        let is_true = match step["cause"].as_str() {
            None => remedy.starts_with("The cause is unknown"),
            Some("corruption") => self.corrupts,
            Some("firewall_rule") => !self.corrupts && remedy.contains("table inet fault"),
            Some(_) => false,
        };
        assert!(is_true, "{context}");

        let mut expected = [self.hop, self.hop + 1];
        if self.is_reply {
            expected.reverse();
        }
        let found = ["last_seen", "first_missed"].map(|key| step["loss"][key].as_str());
        assert_eq!(
            found,
            expected.map(|index| Some(CHECKPOINTS[index])),
            "{context}"
        );
    }
}

fn setting(name: &str, default: usize) -> usize {
    env::var(name).map_or(default, |value| value.parse().unwrap())
}

const SWITCH: usize = 2;
const CHECKPOINTS: [&str; 6] = [
    "client_socket",
    "client_interface",
    "entry_tunnel",
    "server_tunnel",
    "server_interface",
    "server_socket",
];

/// An echo server with a short accept queue, which a trace must not overflow.
const SERVER: &str = "
import socket, threading
def stream(c, _):
    with c:
        while data := c.recv(9000): c.sendall(data)
def datagrams():
    while True:
        try: udp.sendto(*udp.recvfrom(9000))
        except OSError: pass
udp = socket.socket(type=socket.SOCK_DGRAM); udp.bind(('', 80))
threading.Thread(target=datagrams).start()
tcp = socket.create_server(('', 80), backlog=5)
while True: threading.Thread(target=stream, args=tcp.accept()).start()
";

const CLIENT: &str = "
import socket, sys
host, port, protocol = sys.argv[1].replace('/', ':').split(':')
for flow in range(int(sys.argv[2])):
    with socket.socket(type=socket.SOCK_STREAM if protocol == 'tcp' else socket.SOCK_DGRAM) as s:
        # Linux picks odd ports for bind and even ones for connect.
        if flow % 2: s.bind(('', 0))
        s.settimeout(0.5); s.connect((host, int(port)))
        for data in b'x' * 60, b'x' * 1300:
            s.send(data)
            assert s.recv(9000) == data
";
