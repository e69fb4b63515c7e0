//! Connections while tasks are replaced, and connections of one client port through several nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle, sleep},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use nix::unistd::gettid;
use overlay_gossip::{Config, Key, NetworkId, NodeName, Phase, Profile, tokio::Agent};
use overlay_linux::netns::NetNs;
use serde_json::json;
use socket2::{Domain, Socket, Type};
use swarm_state::{ServiceId, object::TaskState};
use test_harness::wait_until;

use crate::{
    client::{UdpClient, get, send_request, wait_for_answer},
    cluster::{CLIENT, CLIENT6, Cluster},
    specs::{internal_service, published_service, tcp_and_udp_port},
};

/// A proxy outside of the swarm has the same port for connections to several nodes, at the same
/// time or one soon after another.
#[test(namespaces)]
fn one_client_port_reaches_a_task_through_several_nodes() {
    let cluster = Cluster::with_workers(2);
    let service = cluster.create_service(published_service(1));
    cluster.wait_for_tasks(0, service, 1);
    for (client, ipv6) in [(CLIENT, false), (CLIENT6, true)] {
        let nodes = cluster
            .nodes
            .iter()
            .map(|node| if ipv6 { node.addr6 } else { node.addr });
        let nodes: Vec<SocketAddr> = nodes.map(|addr| SocketAddr::new(addr, 8080)).collect();
        nodes
            .iter()
            .for_each(|node| wait_for_answer(&cluster.client, *node));
        let from = SocketAddr::new(client.parse().unwrap(), 40_000);
        let before = repeated_syns(&cluster.client);
        let open = || {
            nodes
                .iter()
                .map(|node| connect_from(&cluster.client, from, *node).unwrap())
        };
        for _ in 0..3 {
            for socket in open().collect::<Vec<TcpStream>>() {
                send_request(socket, "/json", TIMEOUT).unwrap(); // all connections are open at the same time
            }
            open().for_each(|socket| drop(send_request(socket, "/json", TIMEOUT).unwrap()));
        }
        assert_eq!(
            repeated_syns(&cluster.client) - before,
            0,
            "connections to {nodes:?} had to be tried again"
        );
    }
}

/// The hosts have policy rules of the highest priority that cover the addresses of the mesh, as
/// some VPNs do.
#[test(slow, namespaces, programs("ip"))]
fn segments_fit_into_the_tunnels_and_hosts_need_no_policy_rules() {
    let cluster = Cluster::with_workers(1);
    for node in 0..2 {
        cluster.output(node, "ip rule add pref 1 to 0.0.0.0/8 blackhole");
    }
    let service = cluster.create_service(published_service(1));
    for (number, node) in cluster.nodes.iter().enumerate() {
        for (addr, max_segment) in [(node.addr, 1410), (node.addr6, 1390)] {
            let to = SocketAddr::new(addr, 8080);
            wait_for_answer(&cluster.client, to);
            let socket = Socket::from(
                cluster
                    .client
                    .run(|| TcpStream::connect(to))
                    .unwrap()
                    .unwrap(),
            );
            assert!(
                socket.tcp_mss().unwrap() <= max_segment,
                "{to}: {:?}",
                socket.tcp_mss()
            );
        }
        assert!(!cluster.output(number, "ip -4 rule").contains("147:"));
    }
    cluster.update_service(service, |spec| spec["EndpointSpec"] = tcp_and_udp_port());
    for node in &cluster.nodes {
        let client = UdpClient::new(&cluster.client, SocketAddr::new(node.addr, 8080));
        wait_until("datagrams are answered", Duration::from_secs(30), || {
            client.request().is_some()
        });
    }
}

/// The task runs on the node with the larger MTU. A switch would drop its tunnel packets without a
/// message.
#[test(slow, namespaces, programs("ip"))]
fn segments_fit_into_the_tunnel_of_the_node_with_the_smallest_mtu() {
    let cluster = Cluster::new(2);
    cluster.output(1, "ip link set eth1 mtu 1400");
    cluster.init();
    cluster.join(1, false);
    let mut spec = published_service(1);
    spec["TaskTemplate"]["Placement"] = json!({"Constraints": ["node.role==manager"]});
    cluster.create_service(spec);
    for (addr, max_segment) in [
        (cluster.nodes[1].addr, 1310),
        (cluster.nodes[1].addr6, 1290),
    ] {
        let to = SocketAddr::new(addr, 8080);
        wait_for_answer(&cluster.client, to);
        wait_until(
            "segments fit into the smaller tunnel",
            Duration::from_secs(10),
            || {
                let socket = Socket::from(
                    cluster
                        .client
                        .run(|| TcpStream::connect(to))
                        .unwrap()
                        .unwrap(),
                );
                socket.tcp_mss().unwrap() <= max_segment
            },
        );
    }
}

fn connect_from(netns: &NetNs, from: SocketAddr, to: SocketAddr) -> io::Result<TcpStream> {
    netns.run(|| {
        let socket = Socket::new(Domain::for_address(to), Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.bind(&from.into())?;
        socket.connect_timeout(&to.into(), TIMEOUT)?;
        Ok(socket.into())
    })?
}

/// Connections that were tried again in a namespace, because the first packet or its answer was
/// lost.
fn repeated_syns(netns: &NetNs) -> u64 {
    let text = netns
        .run(|| fs::read_to_string("/proc/thread-self/net/netstat"))
        .unwrap()
        .unwrap();
    let mut lines = text
        .lines()
        .filter(|line| line.starts_with("TcpExt:"))
        .map(str::split_whitespace);
    let (names, values) = (lines.next().unwrap(), lines.next().unwrap());
    names
        .zip(values)
        .find(|(name, _)| *name == "TCPSynRetrans")
        .unwrap()
        .1
        .parse()
        .unwrap()
}

/// The data plane of the ingress node does nothing for two seconds while a service is scaled down.
#[test(slow, namespaces)]
fn a_task_runs_until_a_slow_node_sends_it_no_more_connections() {
    let cluster = Cluster::with_workers(1);
    let mut spec = published_service(2);
    spec["TaskTemplate"]["Placement"] = json!({"Constraints": ["node.hostname==master"]});
    let service = cluster.create_service(spec);
    let to = SocketAddr::new(cluster.nodes[1].addr, 8080);
    let mut tasks = BTreeSet::new();
    wait_until("both tasks answer", Duration::from_secs(20), || {
        tasks.extend(get(&cluster.client, to).map(|answer| answer["task"].to_string()));
        tasks.len() == 2
    });

    // The daemon of the second node stalls for longer than a task drains by itself. Its kernel
    // continues to send connections to both tasks.
    cluster.run(1, async {
        for _ in 0..tokio::runtime::Handle::current().metrics().num_workers() {
            tokio::spawn(async { sleep(Duration::from_secs(1)) });
        }
    });

    let before = repeated_syns(&cluster.client);
    cluster.scale(0, service, 1);
    wait_until("one task is removed", Duration::from_secs(20), || {
        (0..5).for_each(|_| drop(get(&cluster.client, to).unwrap()));
        cluster.read(0, |state| state.tasks_of(service).count() == 1)
    });
    (0..20).for_each(|_| drop(get(&cluster.client, to).unwrap()));
    assert_eq!(repeated_syns(&cluster.client), before);
}

/// The connections are opened to the first task of each node, which stays while others come and go.
#[test(slow, namespaces)]
fn hundreds_of_connections_survive_changes_of_their_service() {
    let cluster = Cluster::with_workers(2);
    let service = cluster.create_service(published_service(3));
    let nodes: Vec<SocketAddr> = cluster
        .nodes
        .iter()
        .map(|node| SocketAddr::new(node.addr, 8080))
        .collect();
    for to in &nodes {
        let mut tasks = BTreeSet::new();
        wait_until(
            "all tasks answer: each accepts 256 connections",
            Duration::from_secs(20),
            || {
                tasks.extend(get(&cluster.client, *to).map(|answer| answer["task"].to_string()));
                tasks.len() == 3
            },
        );
    }
    let targets = nodes.iter().cycle().take(500);
    let sockets = cluster.client.run(|| {
        targets
            .map(|to| TcpStream::connect(to).unwrap())
            .collect::<Vec<_>>()
    });
    for replicas in [7, 4, 5] {
        cluster.scale(0, service, replicas as u64);
        cluster.wait_for_tasks(0, service, replicas);
    }
    for socket in sockets.unwrap() {
        send_request(socket, "/json", TIMEOUT).unwrap();
    }
}

/// Clients would otherwise repeat their packets for a quarter of an hour.
#[test(slow, namespaces)]
fn connections_to_a_node_that_is_down_are_reset() {
    let mut cluster = Cluster::with_workers(1);
    let network = cluster.create_network(json!({"Name": "green", "Driver": "overlay"}));
    let client = cluster.create_service(internal_service("client", "green", 1));
    cluster.wait_for_tasks(0, client, 1);
    let mut spec = published_service(1);
    spec["TaskTemplate"]["Networks"] = json!([{"Target": "green"}]);
    let service = cluster.create_service(spec); // on the other node
    let vips = cluster.read(0, |state| {
        state.service(service).unwrap().endpoint.virtual_ips.clone()
    });
    let vip = vips
        .iter()
        .find(|vip| vip.network == network)
        .unwrap()
        .addr
        .addr();
    let client = cluster.task_namespace(0, client);
    let sockets = [(&*cluster.client, cluster.nodes[0].addr), (&client, vip)].map(|(from, to)| {
        wait_for_answer(from, (to, 8080).into());
        from.run(|| TcpStream::connect((to, 8080)))
            .unwrap()
            .unwrap()
    });
    cluster.power_off(1);
    for socket in sockets {
        let error = send_request(socket, "/json", Duration::from_secs(30)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    }
}

/// Two updates, as a part of all tests.
#[test(slow, namespaces, alone)]
fn rolling_updates_lose_no_connection() {
    update_under_load(2, Duration::ZERO);
}

/// 20,000 requests.
#[test(namespaces, alone)]
#[ignore = "a measurement that takes minutes; run it with `--release`"]
fn twenty_rolling_updates_lose_none_of_20000_connections() {
    let slowest = update_under_load(20, Duration::from_secs(5));
    assert!(
        slowest < Duration::from_millis(100),
        "run this on an idle computer"
    );
}

/// Replaces the tasks of a service again and again while a client opens 200 connections per second.
/// Each update takes at least `period`. Returns the time of the slowest request.
fn update_under_load(updates: u32, period: Duration) -> Duration {
    let cluster = Cluster::with_workers(2);
    let service = cluster.create_service(published_service(6));
    cluster.wait_for_tasks(0, service, 6);
    let nodes: Vec<SocketAddr> = cluster
        .nodes
        .iter()
        .map(|node| SocketAddr::new(node.addr, 8080))
        .collect();
    nodes
        .iter()
        .for_each(|node| wait_for_answer(&cluster.client, *node));
    let before = repeated_syns(&cluster.client);
    let stop = Arc::new(AtomicBool::new(false));
    let clients: Vec<JoinHandle<(Vec<Duration>, Vec<String>)>> = (0..CLIENTS)
        .map(|_| {
            let (netns, nodes, stop) = (
                Arc::clone(&cluster.client),
                nodes.clone(),
                Arc::clone(&stop),
            );
            thread::spawn(move || netns.run(|| request_regularly(&nodes, &stop)).unwrap())
        })
        .collect();
    for update in 0..updates {
        let begin = Instant::now();
        let order = if update % 2 == 0 {
            "stop-first"
        } else {
            "start-first"
        };
        replace_tasks(&cluster, service, update, order);
        sleep(period.saturating_sub(begin.elapsed()));
    }
    stop.store(true, Ordering::Relaxed);
    let (durations, failures): (Vec<Vec<Duration>>, Vec<Vec<String>>) = clients
        .into_iter()
        .map(|client| client.join().unwrap())
        .unzip();
    let repeated = repeated_syns(&cluster.client) - before;
    let (durations, failures) = (durations.concat(), failures.concat());
    let (requests, slowest) = (durations.len(), durations.iter().max().unwrap());
    println!(
        "{requests} requests, {updates} updates: {} failed, {repeated} repeated SYNs",
        failures.len()
    );
    println!("slowest request: {slowest:?}");
    assert_eq!((failures, repeated), (Vec::new(), 0));
    *slowest
}

const CLIENTS: u32 = 20;
/// Interval between the requests of one client.
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the duration of each request, and the failures.
fn request_regularly(nodes: &[SocketAddr], stop: &AtomicBool) -> (Vec<Duration>, Vec<String>) {
    let mut durations = Vec::new();
    let (begin, mut requests, mut failures) = (Instant::now(), 0, Vec::new());
    while !stop.load(Ordering::Relaxed) {
        let to = nodes[requests as usize % nodes.len()];
        let sent = Instant::now();
        let answer = TcpStream::connect_timeout(&to, TIMEOUT)
            .and_then(|stream| send_request(stream, "/json", TIMEOUT));
        failures.extend(
            answer
                .err()
                .map(|error| format!("{to} after {:?}: {error}", begin.elapsed())),
        );
        durations.push(sent.elapsed());
        requests += 1;
        sleep((REQUEST_INTERVAL * requests).saturating_sub(begin.elapsed()));
    }
    (durations, failures)
}

/// Replaces all tasks of a service with six replicas, one after the other.
fn replace_tasks(cluster: &Cluster, id: ServiceId, update: u32, order: &str) {
    let variable = format!("UPDATE={update}");
    cluster.update_service(id, |spec| {
        spec["TaskTemplate"]["ContainerSpec"]["Env"] = json!([variable]);
        spec["UpdateConfig"] = json!({"Parallelism": 1, "Order": order});
    });
    wait_until("all tasks are replaced", Duration::from_secs(60), || {
        let is_new = |env: &[String]| env.first() == Some(&variable);
        cluster.read(0, |state| {
            let running = state
                .tasks_of(id)
                .filter(|task| task.status.state == TaskState::Running);
            let specs = running.filter_map(|task| task.spec.container_spec.as_ref());
            specs.map(|spec| is_new(&spec.env)).eq([true; 6])
        })
    });
}

/// Few tasks, as a part of all tests.
#[test(slow, namespaces)]
fn streams_flow_while_other_tasks_start_and_stop() {
    streams_beside_other_tasks(1, 5);
}

/// 200 tasks.
#[test(namespaces, alone)]
#[ignore = "a measurement that takes minutes; run it with `--release`"]
fn streams_flow_while_200_tasks_start_and_stop() {
    streams_beside_other_tasks(10, 20);
}

/// Streams to a task keep flowing while `rounds` times `tasks` other tasks start and stop on its
/// node.
fn streams_beside_other_tasks(rounds: u32, tasks: usize) {
    let cluster = Cluster::with_workers(1);
    let network = cluster.create_network(json!({"Name": "green", "Driver": "overlay"}));
    let on = |mut spec: serde_json::Value, node: &str| {
        spec["TaskTemplate"]["Placement"] =
            json!({"Constraints": [format!("node.hostname=={node}")]});
        cluster.create_service(spec)
    };
    let mut server = internal_service("server", network.as_str(), 1);
    server["EndpointSpec"] =
        json!({"Ports": [{"Protocol": "tcp", "TargetPort": STREAM_PORT, "PublishedPort": 9000}]});
    let server = on(server, "master");
    let client = on(internal_service("client", network.as_str(), 1), "node01");

    // The test opens the published port only afterwards, so the server counts as running 10 s late.
    wait_until("both tasks run", Duration::from_secs(30), || {
        cluster.running(0, server) == 1 && cluster.running(0, client) == 1
    });
    serve_ticks(&cluster.task_namespace(0, server));

    let overlay = cluster.read(0, |state| {
        let task = state.tasks_of(server).next().unwrap();
        task.attachment(network).unwrap().addresses[0].addr()
    });
    let client = Arc::new(cluster.task_namespace(0, client));

    // Not the namespace of this process: root of a user namespace cannot enter that of the host.
    let loopback = Arc::new(NetNs::create().unwrap());
    let reference = loopback
        .run(|| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))
        .unwrap()
        .unwrap();

    let streams = [
        (
            "published port",
            &cluster.client,
            SocketAddr::new(cluster.nodes[1].addr, 9000),
        ),
        (
            "overlay network",
            &client,
            SocketAddr::new(overlay, STREAM_PORT),
        ),
        (
            "loopback device, for comparison",
            &loopback,
            reference.local_addr().unwrap(),
        ),
    ];
    thread::spawn(move || send_ticks(reference.accept().unwrap().0));
    let stop = Arc::new(AtomicBool::new(false));
    let streams: BTreeMap<&str, JoinHandle<Duration>> = streams
        .map(|(name, netns, to)| (name, receive_ticks(netns, to, &stop)))
        .into();
    let begin = Instant::now();
    let neighbours = on(
        internal_service("neighbours", network.as_str(), 0),
        "master",
    );
    for _ in 0..rounds {
        for replicas in [tasks, 0] {
            cluster.scale(0, neighbours, replicas as u64);
            wait_until("the service is scaled", Duration::from_secs(120), || {
                running_tasks(&cluster, neighbours) == replicas
            });
        }
    }
    println!(
        "{} tasks started and stopped in {:?}",
        tasks * rounds as usize,
        begin.elapsed()
    );
    stop.store(true, Ordering::Relaxed);
    for (name, stream) in streams {
        let gap = stream.join().unwrap();
        println!("longest gap, {name}: {gap:?}");
        assert!(
            gap < Duration::from_secs(15),
            "{name}: a stale neighbour entry stops a stream for 20 s or more"
        );
    }
}

fn running_tasks(cluster: &Cluster, service: ServiceId) -> usize {
    cluster.read(0, |state| {
        let tasks = state.tasks_of(service);
        tasks
            .filter(|task| task.status.state == TaskState::Running)
            .count()
    })
}

const STREAM_PORT: u16 = 7000;
const TICK: Duration = Duration::from_millis(2);

/// Gives this thread real-time priority if that is permitted, so that other programs on a busy
/// computer cause no gaps.
fn prefer_this_thread() {
    let _ = Command::new("chrt")
        .args(["--fifo", "--pid", "1", &gettid().to_string()])
        .output();
}

fn serve_ticks(netns: &NetNs) {
    let listener = netns
        .run(|| TcpListener::bind(("0.0.0.0", STREAM_PORT)))
        .unwrap()
        .unwrap();
    thread::spawn(move || {
        for client in listener.incoming() {
            thread::spawn(|| send_ticks(client.unwrap()));
        }
    });
}

fn send_ticks(mut to: TcpStream) {
    prefer_this_thread();
    to.set_nodelay(true).unwrap();
    while to.write_all(b".").is_ok() {
        sleep(TICK);
    }
}

/// Returns the longest time between two ticks. Panics if the connection ends.
fn receive_ticks(
    netns: &Arc<NetNs>,
    from: SocketAddr,
    stop: &Arc<AtomicBool>,
) -> JoinHandle<Duration> {
    let mut socket = None;
    wait_until("the stream is open", Duration::from_secs(20), || {
        socket = netns
            .run(|| TcpStream::connect_timeout(&from, TIMEOUT))
            .unwrap()
            .ok();
        socket.is_some()
    });
    let (mut socket, stop) = (socket.unwrap(), Arc::clone(stop));
    thread::spawn(move || {
        prefer_this_thread();
        let (mut last, mut longest) = (Instant::now(), Duration::ZERO);
        while !stop.load(Ordering::Relaxed) {
            assert!(
                socket.read(&mut [0; 1000]).unwrap() > 0,
                "the stream from {from} has ended"
            );
            longest = longest.max(last.elapsed());
            last = Instant::now();
        }
        longest
    })
}

/// A worker that knows the keys of the gossip publishes the task of another node as its own.
#[test(slow, namespaces)]
fn a_compromised_worker_cannot_take_the_address_of_another_task() {
    let cluster = Cluster::with_workers(2);
    let green = cluster.create_network(json!({"Name": "green", "Driver": "overlay"}));
    let web = cluster.create_service(internal_service("web", green.as_str(), 3)); // one task on each node
    cluster.wait_for_tasks(0, web, 3);
    let [compromised, victim] =
        [1, 2].map(|node| cluster.nodes[node].handle.local_status().node_id.unwrap());
    let (task, address, keys) = cluster.read(0, |state| {
        let task = state
            .tasks_of(web)
            .find(|task| task.node_id == Some(victim))
            .unwrap();
        let address = task.attachment(green).unwrap().addresses[0];
        (
            task.id,
            address,
            state.cluster().unwrap().gossip_keys.clone(),
        )
    });
    let from = cluster.task_namespaces(0, web);
    let to = SocketAddr::new(address.addr(), 8080);
    from.iter().for_each(|from| wait_for_answer(from, to));
    let (handle, addr) = (cluster.nodes[1].handle.clone(), cluster.nodes[1].addr);
    let peers = [0, 2].map(|node| SocketAddr::new(cluster.nodes[node].addr, 7946));
    let agent = cluster.run(1, async move {
        handle.shutdown().await;
        let mut config = Config::new(NodeName::new(compromised.as_str()).unwrap(), Profile::Fast);
        config.generation = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap()
            .as_secs()
            * 1000;
        config.keys = keys.iter().map(|key| Key::new(key.0).unwrap()).collect();
        let addr = SocketAddr::new(addr, 7946);
        let (agent, _) = Agent::bind(config, addr).await.unwrap();
        agent.join(peers.to_vec());
        let network = NetworkId::new(green.as_str()).unwrap();
        let claim = json!({"addresses": [address]}).to_string();
        agent
            .publish(
                network,
                "endpoints",
                task.as_str(),
                Phase::Ready,
                claim.into(),
            )
            .await
            .unwrap();
        agent
    });
    let network = NetworkId::new(green.as_str()).unwrap();
    wait_until(
        "the others know the worker",
        Duration::from_secs(20),
        || agent.peers(&network).len() == 3,
    );
    sleep(Duration::from_secs(1)); // the record reaches them
    for _ in 0..5 {
        for from in [&from[0], &from[2]] {
            assert_eq!(get(from, to).unwrap()["node"], *cluster.nodes[2].name);
        }
    }
}
