//! The sockets and the memory that a workload's queries take.

use std::{
    collections::BTreeSet,
    fs,
    io::{ErrorKind, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream, UdpSocket},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use overlay_dataplane::{Endpoint, Interface, NetNs, dns::SERVER_ADDR};
use socket2::{Domain, Socket, Type};
use test_harness::wait_until;

use crate::{
    cluster::Cluster,
    dns::{exchange, lookup, query},
    programs::{answer_timeout, ip, shell, udp_socket},
};

#[test(namespaces, programs("ip"))]
fn silent_servers_cost_less_than_a_quarter_of_the_usual_descriptors() {
    let (cluster, [busy, neighbour]) = cluster_with_workloads();
    let servers = ["192.0.2.97", "192.0.2.98", "192.0.2.99"];
    shell(
        &cluster.client,
        "ip addr add 192.0.2.97/24 dev eth1; ip addr add 192.0.2.98/24 dev eth1",
    );
    let _silent = [
        cluster
            .client
            .run(|| UdpSocket::bind("0.0.0.0:53").map(Socket::from)),
        cluster
            .client
            .run(|| TcpListener::bind("0.0.0.0:53").map(Socket::from)),
    ];
    cluster.update_all(|state| {
        let mut workload = state.workload("w11").unwrap().clone();
        workload.dns_servers = servers.map(ip).into();
        state.set_workload("w11", workload).unwrap();
    });
    cluster.sync(0);

    let before = descriptors();
    let question = query(1, &["example", "com"]);
    let udp = udp_socket(&busy, SERVER_ADDR.into(), 53);
    let mut clients = connect(&busy, 400);
    for client in &mut clients {
        client.write_all(&framed(&question)).unwrap();
    }

    // The third server is asked after three seconds.
    let mut most = 0;
    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(4) {
        for _ in 0..100 {
            udp.send(&question).unwrap();
        }
        assert_eq!(lookup(&neighbour, "w11"), "10.0.1.11");
        most = most.max(descriptors() - before - clients.len());
        thread::sleep(Duration::from_millis(20));
    }

    assert!((100..=256).contains(&most), "{most} descriptors");
    assert!(cluster.planes[0].stats().dns_queries["overloaded"] > 0);
}

/// The upstream server answers when it has all queries, and they all have the same ID.
#[test(namespaces)]
fn queries_that_share_a_socket_get_their_own_responses() {
    let (cluster, [busy, _]) = cluster_with_workloads();
    let upstream = bind_upstream(&cluster);
    let client = udp_socket(&busy, SERVER_ADDR.into(), 53);
    client.set_read_timeout(Some(answer_timeout())).unwrap();

    let mut buffer = [0; 512];
    let mut forwarded = Vec::new();
    for number in 0..200 {
        let question = query(7, &[&format!("name{number}"), "test"]);
        client.send(&question).unwrap();
        let (len, from) = upstream.recv_from(&mut buffer).unwrap();
        forwarded.push((question, buffer[..len].to_vec(), from));
    }

    // The first 32 have a port each, and the others change theirs after 48 queries.
    let ports = BTreeSet::from_iter(forwarded.iter().map(|(.., from)| from.port()));
    assert_eq!(ports.len(), 32 + 3);

    for (mut question, mut packet, from) in forwarded.into_iter().rev() {
        packet[2] |= IS_RESPONSE;
        upstream.send_to(&packet, from).unwrap();

        question[2] |= IS_RESPONSE;
        let len = client.recv(&mut buffer).unwrap();
        assert_eq!(buffer[..len], question);
    }
}

/// Each lost query keeps its socket open until it times out.
#[test(namespaces)]
fn a_workload_whose_queries_are_sometimes_lost_stays_within_its_sockets() {
    let (cluster, [busy, _]) = cluster_with_workloads();
    let upstream = bind_upstream(&cluster);
    let client = udp_socket(&busy, SERVER_ADDR.into(), 53);
    let lost = udp_socket(&busy, SERVER_ADDR.into(), 53);
    thread::spawn(move || {
        let mut buffer = [0; 512];
        while let Ok((len, from)) = upstream.recv_from(&mut buffer) {
            buffer[2] |= IS_RESPONSE;
            if !buffer[13..].starts_with(b"lost") {
                upstream.send_to(&buffer[..len], from).unwrap();
            }
        }
    });

    let before = descriptors();
    let question = query(1, &["found", "test"]);
    for _ in 0..100 {
        lost.send(&query(1, &["lost", "test"])).unwrap();
        for _ in 0..64 {
            assert_eq!(exchange(&client, &question)[3], NO_ERROR);
        }
        assert!(descriptors() <= before + 72);
    }
}

/// Otherwise the responses to a burst would overflow one receive buffer.
#[test(namespaces)]
fn at_the_limit_a_burst_is_spread_over_all_sockets() {
    let (cluster, [busy, _]) = cluster_with_workloads();
    let upstream = bind_upstream(&cluster);
    let client = udp_socket(&busy, SERVER_ADDR.into(), 53);
    let forward = |is_answered: bool| {
        let mut buffer = [0; 512];
        client.send(&query(1, &["name", "test"])).unwrap();
        let (len, from) = upstream.recv_from(&mut buffer).unwrap();
        if is_answered {
            buffer[2] |= IS_RESPONSE;
            upstream.send_to(&buffer[..len], from).unwrap();
        }
        from.port()
    };

    // Every 48th query is lost, and keeps its socket open.
    for _ in 0..32 {
        forward(false);
    }
    for number in 0..48 * 40 {
        forward(number % 48 != 0);
    }

    let ports = Vec::from_iter((0..500).map(|_| forward(false)));
    let count = |port| ports.iter().filter(|other| *other == port).count();
    assert!(ports.iter().all(|port| count(port) <= 48));
}

#[test(namespaces)]
fn tcp_clients_beyond_the_limit_wait_for_idle_ones_and_are_served() {
    let (_cluster, [busy, _]) = cluster_with_workloads();

    let question = framed(&query(1, &["w12"]));
    let mut clients = connect(&busy, 200);
    for client in &mut clients {
        client.write_all(&question).unwrap();
    }

    // No client closes its connection.
    for client in &mut clients {
        client.set_read_timeout(Some(answer_timeout())).unwrap();
        let mut answer = [0; 512];
        let len = client.read(&mut answer).unwrap();
        assert!(answer[..len].ends_with(&[10, 0, 1, 12]));
    }
}

#[test(namespaces)]
fn a_tcp_client_may_send_more_queries_at_once_than_our_socket_holds() {
    let (_cluster, [busy, _]) = cluster_with_workloads();
    let mut client = connect(&busy, 1).remove(0);
    client.set_read_timeout(Some(answer_timeout())).unwrap();

    let mut sender = client.try_clone().unwrap();
    thread::spawn(move || {
        for id in (0..5000).step_by(1000) {
            let questions = (id..id + 1000).flat_map(|id| framed(&query(id, &["w12"])));
            sender.write_all(&Vec::from_iter(questions)).unwrap();
        }
    });

    for id in 0..5000_u16 {
        let mut len = [0; 2];
        client.read_exact(&mut len).unwrap();
        let mut answer = vec![0; u16::from_be_bytes(len).into()];
        client.read_exact(&mut answer).unwrap();
        assert_eq!(answer[..2], id.to_be_bytes());
    }
}

#[test(slow, namespaces)]
fn a_tcp_client_that_never_reads_leaves_little_in_our_socket_and_is_reset() {
    let (_cluster, [hostile, _]) = cluster_with_workloads();
    let client = hostile.run(|| Socket::new(Domain::IPV4, Type::STREAM, None));
    let client = client.unwrap().unwrap();
    client.set_recv_buffer_size(1).unwrap();
    client
        .connect(&SocketAddr::from((SERVER_ADDR, 53)).into())
        .unwrap();
    client
        .set_write_timeout(Some(Duration::from_secs(1)))
        .unwrap();

    let questions = framed(&query(1, &["w12"])).repeat(100);
    let is_full = (0..10_000).any(|_| (&client).write_all(&questions).is_err());
    assert!(is_full);

    let [held] = held_by_server(&hostile)[..] else {
        panic!("the connection has already ended");
    };
    assert!((1..100_000).contains(&held), "{held} bytes");
    wait_until("the server has let go", Duration::from_secs(15), || {
        held_by_server(&hostile).is_empty()
    });
}

#[test(namespaces)]
fn a_query_over_tcp_may_be_as_long_as_over_udp() {
    let (_cluster, [workload, _]) = cluster_with_workloads();

    for (len, is_answered) in [(4096, true), (4097, false)] {
        // An OPT record whose padding option fills the message.
        let mut question = query(1, &["w12"]);
        question[11] = 1;
        let padding = u16::try_from(len - question.len() - 15).unwrap();
        question.extend([0, 0, 41, 16, 0, 0, 0, 0, 0]);
        question.extend([padding + 4, 12, padding].map(u16::to_be_bytes).concat());
        question.resize(len, 0);

        let mut client = connect(&workload, 1).remove(0);
        client.set_read_timeout(Some(answer_timeout())).unwrap();
        client.write_all(&framed(&question)).unwrap();
        match client.read(&mut [0; 512]) {
            Ok(read) => assert_eq!(read > 0, is_answered),
            Err(error) => assert!(!is_answered && error.kind() == ErrorKind::ConnectionReset),
        }
    }
}

/// The workloads `w11` and `w12`. The test's own sockets need more than the usual number of descriptors.
fn cluster_with_workloads() -> (Cluster, [Arc<NetNs>; 2]) {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).unwrap();

    let cluster = Cluster::new(1);
    cluster.add_network(1, |_| {});
    let workloads = [11, 12].map(|number| cluster.add_workload(0, number, &[1], None));
    cluster.update_all(|state| {
        for (id, number) in [("w11", 11), ("w12", 12)] {
            let interface = Interface::new("1", [10, 0, 1, number].into());
            let mut endpoint = Endpoint::new("0", interface);
            endpoint.name = Some(id.to_owned());
            state.set_endpoint(id, endpoint).unwrap();
        }
    });
    cluster.sync(0);
    (cluster, workloads)
}

fn bind_upstream(cluster: &Cluster) -> UdpSocket {
    let socket = cluster.client.run(|| UdpSocket::bind("0.0.0.0:53"));
    let socket = socket.unwrap().unwrap();
    socket.set_read_timeout(Some(answer_timeout())).unwrap();
    socket
}

fn connect(netns: &NetNs, count: usize) -> Vec<TcpStream> {
    let connect = |_| TcpStream::connect((SERVER_ADDR, 53)).unwrap();
    netns.run(|| (0..count).map(connect).collect()).unwrap()
}

fn framed(message: &[u8]) -> Vec<u8> {
    let len = u16::try_from(message.len()).unwrap();
    [&len.to_be_bytes(), message].concat()
}

fn descriptors() -> usize {
    fs::read_dir("/proc/self/fd").unwrap().count()
}

/// The bytes in both queues of the server's end of each connection.
fn held_by_server(netns: &NetNs) -> Vec<usize> {
    let table = netns.run(|| fs::read_to_string("/proc/thread-self/net/tcp"));

    let mut held = Vec::new();
    for line in table.unwrap().unwrap().lines() {
        let fields = Vec::from_iter(line.split_whitespace());
        let is_listener = fields[3] == "0A";
        if fields[1].ends_with(":03F3") && !is_listener {
            let queues = fields[4].split(':');
            held.push(
                queues
                    .map(|len| usize::from_str_radix(len, 16).unwrap())
                    .sum(),
            );
        }
    }
    held
}

/// In the third byte of a message.
const IS_RESPONSE: u8 = 0x80;
/// The fourth byte.
const NO_ERROR: u8 = 0;
