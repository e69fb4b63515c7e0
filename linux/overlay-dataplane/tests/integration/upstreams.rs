//! Which queries are forwarded, from where, and whose answer counts.

use std::{
    collections::BTreeSet,
    io::{Read, Write},
    net::{TcpListener, UdpSocket},
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use overlay_dataplane::{AccessPolicy, NetNs, NetworkKind, Service, Workload, dns::SERVER_ADDR};
use test_harness::wait_until;

use crate::{
    cluster::Cluster,
    dns::{exchange, lookup, query, try_exchange},
    programs::{
        add_neighbour, answer_timeout, connect, ip, replace_resolv_conf, shell, udp_socket,
    },
};

#[test(namespaces, programs("ip"))]
fn the_first_server_counts_whatever_a_quicker_second_one_says() {
    let (cluster, client) = cluster_with_client();
    shell(&cluster.client, "ip addr add 192.0.2.98/24 dev eth1");
    serve(
        &cluster.client,
        "192.0.2.98",
        &["corp"],
        Duration::from_secs(2),
    );
    serve(&cluster.client, "192.0.2.99", &["public"], Duration::ZERO);
    change(&cluster, |workload| {
        workload.dns_servers = vec![ip("192.0.2.98"), ip("192.0.2.99")];
    });

    assert_eq!(ask(&client, "corp.test", A), Reply::Forwarded);
    assert_eq!(ask(&client, "public.test", A), Reply::NxDomain);
}

#[test(namespaces, programs("ip"))]
fn the_second_server_counts_if_the_first_is_silent() {
    let (cluster, client) = cluster_with_client();
    shell(&cluster.client, "ip addr add 192.0.2.98/24 dev eth1");
    let silent = cluster.client.run(|| UdpSocket::bind("192.0.2.98:53"));
    let _silent = silent.unwrap().unwrap();
    serve(&cluster.client, "192.0.2.99", &["public"], Duration::ZERO);
    change(&cluster, |workload| {
        workload.dns_servers = vec![ip("192.0.2.98"), ip("192.0.2.99")];
    });

    assert_eq!(ask(&client, "public.test", A), Reply::Forwarded);
}

#[test(namespaces)]
fn only_what_the_cluster_does_not_have_is_forwarded() {
    let (cluster, client) = cluster_with_client();
    cluster.add_network(2, |network| network.kind = NetworkKind::Internal);
    let known = &["nas", "shop", "_sip", "tasks", "web"];
    serve(&cluster.client, "192.0.2.99", known, Duration::ZERO);

    let mut service = Service::new("web");
    for network in ["1", "2"] {
        let aliases = ["shop.example", "inner.example"].map(str::to_owned);
        service.aliases.insert(network.into(), aliases.into());
    }
    cluster.update_all(|state| state.set_service("web", service.clone()));
    cluster.add_workload(0, 12, &[1, 2], Some("web"));
    let internal = cluster.add_workload(0, 13, &[2], None);

    for (name, kind, expected, in_internal_network) in [
        ("nas", A, Reply::Forwarded, Reply::NxDomain),
        ("missing", A, Reply::NxDomain, Reply::NxDomain),
        ("tasks.org", A, Reply::Forwarded, Reply::Failure),
        ("shop.example", TXT, Reply::Forwarded, Reply::Empty),
        (
            "_sip._tcp.shop.example",
            SRV,
            Reply::Forwarded,
            Reply::Failure,
        ),
        ("shop.example", AAAA, Reply::Empty, Reply::Empty),
        ("web", TXT, Reply::Empty, Reply::Empty),
        // The upstream server denies this name.
        ("inner.example", TXT, Reply::Empty, Reply::Empty),
    ] {
        assert_eq!(ask(&client, name, kind), expected, "{name}, {kind}");
        assert_eq!(
            ask(&internal, name, kind),
            in_internal_network,
            "{name}, {kind}"
        );
    }
}

#[test(namespaces, programs("nft"))]
fn the_firewall_and_the_policy_of_a_workload_apply_to_its_own_servers() {
    let (cluster, client) = cluster_with_client();
    serve(&cluster.client, "192.0.2.99", &["site"], Duration::ZERO);
    let allow_to = |list: &str| {
        let mut policy = AccessPolicy::default();
        policy.allow_to = Some(list.parse().unwrap());
        change(&cluster, |workload| workload.access = Some(policy.clone()));
    };

    // The host's servers are asked from the host.
    allow_to("198.51.100.0/24");
    assert_eq!(ask(&client, "site.test", A), Reply::Forwarded);

    change(&cluster, |workload| {
        workload.dns_servers = vec![ip("192.0.2.99")]
    });
    assert_eq!(ask(&client, "site.test", A), Reply::Failure);
    allow_to("192.0.2.99");
    assert_eq!(ask(&client, "site.test", A), Reply::Forwarded);

    shell(
        &client,
        "nft 'table inet vpn { chain out { type filter hook output priority 0; oifname != lo drop; }; }'",
    );
    assert_eq!(ask(&client, "site.test", A), Reply::Failure);
}

#[test(namespaces)]
fn a_response_that_is_too_long_to_pass_on_is_marked_as_truncated() {
    let (cluster, client) = cluster_with_client();
    let server = cluster
        .client
        .run(|| UdpSocket::bind("0.0.0.0:53"))
        .unwrap()
        .unwrap();
    thread::spawn(move || {
        let mut response = [0; 5000];
        let (_, client) = server.recv_from(&mut response).unwrap();
        response[2] |= 0x80;
        server.send_to(&response, client).unwrap();
    });

    let socket = udp_socket(&client, SERVER_ADDR.into(), 53);
    let response = exchange(&socket, &query(1, &["large", "test"]));
    assert_eq!(response[2] & 0x02, 0x02);
}

#[test(namespaces, programs("ip"))]
fn the_host_may_have_a_link_local_server_or_none_listed() {
    let resolv_conf = replace_resolv_conf("");
    let mut cluster = Cluster::new(1);
    cluster.restart_plane_with(0, |config| {
        config.dns_servers = None;
        config.check_interval = Duration::from_millis(100);
    });
    cluster.add_network(1, |_| {});
    let client = cluster.add_workload(0, 11, &[1], None);
    let host = cluster.hosts[0].netns();

    shell(host, "ip link set lo up");
    serve(host, "127.0.0.1", &["loopback"], Duration::ZERO);
    assert_eq!(ask(&client, "loopback.test", A), Reply::Forwarded);

    // The interface does not exist yet when the file names it, and has another index the second time.
    std::fs::write(&resolv_conf, "nameserver fe80::53%wan0\n").unwrap();
    wait_until("the file is read again", TIMEOUT, || {
        ask(&client, "loopback.test", A) == Reply::Failure
    });
    for _ in 0..2 {
        let router = add_neighbour(host, "wan0");
        shell(host, "ip addr add fe80::10/64 dev wan0 nodad");
        shell(&router, "ip addr add fe80::53/64 dev wan0 nodad");
        serve(&router, "::", &["router"], Duration::ZERO);
        serve_tcp(&router, "::", <[u8]>::to_vec);

        wait_until("the router answers", TIMEOUT, || {
            ask(&client, "router.test", A) == Reply::Forwarded
        });
        let response = exchange_tcp(&client, &query(1, &["router", "test"]));
        assert_eq!(response[3] & 0xf, 0);
        shell(host, "ip link del wan0");
    }
}

#[test(namespaces)]
fn a_cookie_is_forwarded_in_neither_direction() {
    let (cluster, client) = cluster_with_client();
    let with_options = |options: &[u8]| {
        let mut packet = query(1, &["example", "test"]);
        packet[11] = 1;
        packet.extend(b"\0\0\x29\x04\xd0\0\0\0\0\0");
        packet.push(u8::try_from(options.len()).unwrap());
        [&packet, options].concat()
    };
    let plain = with_options(b"");
    let with_cookie = with_options(b"\0\x0a\0\x08a cookie");

    let (sender, received) = mpsc::channel();
    let response = with_cookie.clone();
    let answer = move |query: &[u8]| {
        sender.send(query.to_vec()).unwrap();
        response.clone()
    };
    serve_udp(&cluster.client, "192.0.2.99", answer.clone());
    serve_tcp(&cluster.client, "192.0.2.99", answer);

    let socket = udp_socket(&client, SERVER_ADDR.into(), 53);
    for response in [
        exchange(&socket, &with_cookie),
        exchange_tcp(&client, &with_cookie),
    ] {
        assert_eq!(received.try_recv().unwrap(), plain);
        assert_eq!(response[3..], plain[3..]);
    }
}

#[test(namespaces)]
fn the_client_gets_servfail_if_all_servers_refuse() {
    let (cluster, client) = cluster_with_client();
    serve_udp(&cluster.client, "192.0.2.99", |query| {
        let mut response = query.to_vec();
        response[3] = 5;
        response
    });

    assert_eq!(ask(&client, "example.test", A), Reply::Failure);
}

/// musl asks for both at once. By chance, this fails once in 2^39 runs.
#[test(namespaces)]
fn a_client_that_also_asks_for_ipv6_addresses_gets_each_replica_first() {
    let (cluster, client) = cluster_with_client();
    cluster.update_all(|state| state.set_service("web", Service::new("web")));
    cluster.add_workload(0, 12, &[1], Some("web"));
    cluster.add_workload(0, 13, &[1], Some("web"));

    let mut addresses = BTreeSet::new();
    for _ in 0..40 {
        addresses.insert(lookup(&client, "web"));
        assert_eq!(ask(&client, "web", AAAA), Reply::Empty);
    }
    assert_eq!(Vec::from_iter(addresses), ["10.0.1.12", "10.0.1.13"]);
}

#[derive(Debug, Eq, PartialEq)]
enum Reply {
    Forwarded,
    Empty,
    NxDomain,
    Failure,
}

/// The client is the workload `w11` in the network 1.
fn cluster_with_client() -> (Cluster, Arc<NetNs>) {
    let cluster = Cluster::new(1);
    cluster.add_network(1, |_| {});
    let client = cluster.add_workload(0, 11, &[1], None);
    (cluster, client)
}

fn change(cluster: &Cluster, change: impl Fn(&mut Workload)) {
    cluster.update_all(|state| {
        let mut workload = state.workload("w11").unwrap().clone();
        change(&mut workload);
        state.set_workload("w11", workload).unwrap();
    });
}

/// Serves the names with these first labels, and denies all others. An answer is the query and one more byte.
fn serve(netns: &NetNs, addr: &str, labels: &'static [&str], delay: Duration) {
    let socket = netns.run(|| UdpSocket::bind((addr, 53))).unwrap().unwrap();
    thread::spawn(move || {
        let mut buffer = [0; 512];
        while let Ok((len, client)) = socket.recv_from(&mut buffer) {
            let mut response = buffer[..len].to_vec();
            let label = &buffer[13..][..usize::from(buffer[12])];

            response[2] |= 0x80;
            if labels.iter().any(|known| known.as_bytes() == label) {
                response.push(FORWARDED);
            } else {
                response[3] = 3;
            }

            let socket = socket.try_clone().unwrap();
            thread::spawn(move || {
                thread::sleep(delay);
                socket.send_to(&response, client).unwrap();
            });
        }
    });
}

/// Sends what `answer` makes of each query, with the flag of a response.
fn serve_udp(netns: &NetNs, addr: &str, answer: impl Fn(&[u8]) -> Vec<u8> + Send + 'static) {
    let socket = netns.run(|| UdpSocket::bind((addr, 53))).unwrap().unwrap();
    thread::spawn(move || {
        let mut buffer = [0; 512];
        while let Ok((len, client)) = socket.recv_from(&mut buffer) {
            let mut response = answer(&buffer[..len]);
            response[2] |= 0x80;
            socket.send_to(&response, client).unwrap();
        }
    });
}

/// Like [`serve_udp`], for one query per connection.
fn serve_tcp(netns: &NetNs, addr: &str, answer: impl Fn(&[u8]) -> Vec<u8> + Send + 'static) {
    let listener = netns
        .run(|| TcpListener::bind((addr, 53)))
        .unwrap()
        .unwrap();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let mut response = answer(&read_message(&stream));
            response[2] |= 0x80;
            write_message(&stream, &response);
        }
    });
}

fn exchange_tcp(netns: &NetNs, query: &[u8]) -> Vec<u8> {
    let stream = connect(netns, SERVER_ADDR.into(), 53).unwrap();
    stream.set_read_timeout(Some(2 * answer_timeout())).unwrap();
    write_message(&stream, query);
    read_message(&stream)
}

fn write_message(mut stream: impl Write, message: &[u8]) {
    let len = u16::try_from(message.len()).unwrap().to_be_bytes();
    stream.write_all(&[&len, message].concat()).unwrap();
}

fn read_message(mut stream: impl Read) -> Vec<u8> {
    let mut len = [0; 2];
    stream.read_exact(&mut len).unwrap();
    let mut message = vec![0; u16::from_be_bytes(len).into()];
    stream.read_exact(&mut message).unwrap();
    message
}

fn ask(netns: &NetNs, name: &str, kind: u8) -> Reply {
    let mut packet = query(1, &Vec::from_iter(name.split('.')));
    let kind_at = packet.len() - 3;
    packet[kind_at] = kind;

    // A silent upstream server takes up most of the usual timeout.
    let socket = udp_socket(netns, SERVER_ADDR.into(), 53);
    socket.set_read_timeout(Some(2 * answer_timeout())).unwrap();

    let response = try_exchange(&socket, &packet).expect("no response");
    match (response[3] & 0xf, response[7]) {
        (0, 0) if response.last() == Some(&FORWARDED) => Reply::Forwarded,
        (0, 0) => Reply::Empty,
        (2, _) => Reply::Failure,
        (3, _) => Reply::NxDomain,
        _ => panic!("{name}: {response:?}"),
    }
}

const TIMEOUT: Duration = Duration::from_secs(30);
const FORWARDED: u8 = 0xff;
const A: u8 = 1;
const TXT: u8 = 16;
const AAAA: u8 = 28;
const SRV: u8 = 33;
