use std::{net::UdpSocket, thread, time::Duration};

use overlay_dataplane::{HostAccess, NetNs, NetworkKind, Service, dns::SERVER_ADDR};
use test_harness::wait_until;

use crate::{
    cluster::Cluster,
    programs::{add_neighbour, answer_timeout, ask, expect, ip, serve, shell, udp_socket},
};

#[test(namespaces)]
fn a_workload_resolves_only_the_names_of_its_networks() {
    let cluster = Cluster::new(1);
    cluster.add_network(1, |_| {});
    cluster.add_network(2, |_| {});
    let client = cluster.add_workload(0, 11, &[1], None);
    cluster.add_workload(0, 12, &[1], None);
    cluster.add_workload(0, 13, &[2], None);

    let socket = udp_socket(&client, SERVER_ADDR.into(), 53);
    assert!(exchange(&socket, &query(1, &["w12"])).ends_with(&[10, 0, 1, 12]));

    let response_code = exchange(&socket, &query(2, &["w13"]))[3] & 0xf;
    assert_eq!(response_code, 3, "NXDOMAIN");
}

#[test(namespaces, programs("ip"))]
fn whatever_a_workload_can_reach_can_be_its_upstream_server() {
    let cluster = Cluster::new(1);
    cluster.add_network(1, |_| {});
    cluster.add_network(2, |network| network.kind = NetworkKind::Internal);
    let service = Service::new("dns").with_vip("1", ip("10.0.1.100"));
    cluster.update_all(|state| state.set_service("dns", service.clone()));

    let resolver = cluster.add_workload(0, 12, &[1, 2], Some("dns"));
    let client = cluster.add_workload(0, 11, &[1], None);
    let internal = cluster.add_workload(0, 13, &[2], None);
    let guest = cluster.add_guest(0, 14, 1, None);
    let vpn = add_neighbour(&client, "vpn0");
    shell(&client, "ip addr add 10.8.0.2/24 dev vpn0");
    shell(&vpn, "ip addr add 10.8.0.1/24 dev vpn0");

    serve_dns(&resolver, "0.0.0.0", 1);
    serve_dns(&vpn, "10.8.0.1", 2);
    serve_dns(&client, "127.0.0.1", 3);
    serve_dns(&cluster.client, "192.0.2.99", 5);

    for (id, netns, upstream, expected) in [
        ("w11", &client, "10.0.1.12", 1),
        ("w11", &client, "10.8.0.1", 2),
        ("w11", &client, "10.0.1.100", 1),
        ("w11", &client, "127.0.0.1", 3),
        ("w11", &client, "192.0.2.99", 5),
        ("w13", &internal, "10.0.2.12", 1),
        ("w14", guest.netns(), "10.0.1.12", 1),
        ("w14", guest.netns(), "192.0.2.99", 5),
        // Our own server is skipped, which leaves the host's.
        ("w11", &client, "127.0.0.11", 5),
        // The resolver's own queries go to the host's server instead of coming back to it.
        ("w12", &resolver, "10.0.1.100", 5),
    ] {
        let server = cluster.planes[0].update(|state| {
            let mut workload = state.workload(id).unwrap().clone();
            workload.dns_servers = vec![ip(upstream)];
            let is_guest = workload.netns().is_none();
            state.set_workload(id, workload).unwrap();
            ip(if is_guest {
                "169.254.0.53"
            } else {
                "127.0.0.11"
            })
        });
        cluster.sync(0);

        wait_until(&format!("{id} asks {upstream}"), TIMEOUT, || {
            let socket = udp_socket(netns, server, 53);
            let answer = try_exchange(&socket, &query(1, &["example", "com"]));
            answer.is_some_and(|answer| answer.last() == Some(&expected))
        });
    }
}

#[test(namespaces)]
fn a_server_in_another_network_is_not_asked_although_the_host_reaches_it() {
    let cluster = Cluster::new(1);
    cluster.add_network(1, |_| {});
    cluster.add_network(2, |_| {});
    let resolver = cluster.add_workload(0, 12, &[1], None);
    let stranger = cluster.add_workload(0, 13, &[2], None);
    serve_dns(&resolver, "0.0.0.0", 1);
    serve_dns(&cluster.client, "192.0.2.99", 2);

    cluster.planes[0].update(|state| {
        let mut resolver = state.workload("w12").unwrap().clone();
        resolver.host_access = HostAccess::Addresses;
        state.set_workload("w12", resolver).unwrap();

        let mut stranger = state.workload("w13").unwrap().clone();
        stranger.dns_servers = vec![ip("10.0.1.12"), ip("192.0.2.99")];
        state.set_workload("w13", stranger).unwrap();
    });
    cluster.sync(0);

    let question = query(1, &["example", "com"]);
    let of_host = udp_socket(cluster.hosts[0].netns(), ip("10.0.1.12"), 53);
    assert_eq!(exchange(&of_host, &question).last(), Some(&1));

    let socket = udp_socket(&stranger, SERVER_ADDR.into(), 53);
    assert_eq!(exchange(&socket, &question).last(), Some(&2));
}

/// Answers each query with itself and one more byte, which identifies the server.
fn serve_dns(netns: &NetNs, addr: &str, tag: u8) {
    let socket = netns.run(|| UdpSocket::bind((addr, 53))).unwrap().unwrap();
    thread::spawn(move || {
        let mut buffer = [0; 512];
        while let Ok((len, client)) = socket.recv_from(&mut buffer) {
            buffer[2] |= 0x80;
            let _ = socket.send_to(&[&buffer[..len], &[tag]].concat(), client);
        }
    });
}

const TIMEOUT: Duration = Duration::from_secs(30);

/// The upstream server answers when it has received all queries.
/// Alone, because all answers must arrive before the first query times out.
#[test(slow, namespaces, alone)]
fn a_thousand_queries_are_forwarded_at_the_same_time() {
    let cluster = Cluster::new(1);
    let workload = cluster.add_workload(0, 11, &[], None);
    serve(&cluster.client, "upstream");
    expect("upstream 192.0.2.10", || {
        ask(&workload, ip("192.0.2.99"), 80)
    });

    let upstream = cluster
        .client
        .run(|| UdpSocket::bind("0.0.0.0:53"))
        .unwrap()
        .unwrap();
    upstream.set_read_timeout(Some(answer_timeout())).unwrap();
    let client = udp_socket(&workload, SERVER_ADDR.into(), 53);
    client.set_read_timeout(Some(answer_timeout())).unwrap();

    let mut buffer = [0; 512];
    let mut forwarded = Vec::new();
    for id in 0..1000 {
        client.send(&query(id, &["example", "com"])).unwrap();
        let (len, from) = upstream.recv_from(&mut buffer).unwrap();
        forwarded.push((id, buffer[..len].to_vec(), from));
    }

    for (id, mut packet, from) in forwarded {
        packet[2] |= 0x80; // now it is an answer
        upstream.send_to(&packet, from).unwrap();
        let len = client.recv(&mut buffer).unwrap();
        assert_eq!(buffer[..len], [&id.to_be_bytes(), &packet[2..]].concat());
    }
}

/// A query for an A record.
pub(crate) fn query(id: u16, labels: &[&str]) -> Vec<u8> {
    let mut packet = id.to_be_bytes().to_vec();
    packet.extend(b"\x01\0\0\x01\0\0\0\0\0\0");
    for label in labels {
        packet.push(label.len().try_into().unwrap());
        packet.extend(label.bytes());
    }
    packet.extend(b"\0\0\x01\0\x01");
    packet
}

/// The last IPv4 address in the answer of a workload's server, or "nothing".
pub(crate) fn lookup(netns: &NetNs, name: &str) -> String {
    let socket = udp_socket(netns, ip("127.0.0.11"), 53);
    let answer = exchange(&socket, &query(1, &Vec::from_iter(name.split('.'))));
    match answer[..] {
        [.., 0, 4, a, b, c, d] => format!("{a}.{b}.{c}.{d}"),
        _ => "nothing".to_owned(),
    }
}

pub(crate) fn exchange(socket: &UdpSocket, query: &[u8]) -> Vec<u8> {
    socket.set_read_timeout(Some(answer_timeout())).unwrap();
    try_exchange(socket, query).unwrap()
}

pub(crate) fn try_exchange(socket: &UdpSocket, query: &[u8]) -> Option<Vec<u8>> {
    socket.send(query).ok()?;

    let mut buffer = [0; 512];
    let len = socket.recv(&mut buffer).ok()?;
    Some(buffer[..len].to_vec())
}
