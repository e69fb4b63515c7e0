//! What the clients of a service experience when there are many of them, and when its workloads end.

use std::{
    collections::BTreeMap,
    io::{ErrorKind, Read, Write},
    net::TcpStream,
    time::Duration,
};

use overlay_dataplane::{Phase, Protocol, PublishedPort, Service};
use test_harness::{scaled, wait_until};

use crate::{
    cluster::{Cluster, Kind},
    programs::{
        answer_timeout, ask, ask_again, ask_udp, connect, expect, ip, serve, shell, udp_socket,
        unconnected_udp_socket,
    },
};

#[test(namespaces)]
fn the_first_connections_of_many_clients_are_spread_evenly() {
    let cluster = cluster_with_service(1);
    for (number, name) in [(11, "a"), (12, "b"), (13, "c")] {
        serve(&cluster.add_workload(0, number, &[1], Some("web")), name);
    }

    // Only every second workload of the host is a client.
    let mut servers = BTreeMap::new();
    for number in 20..32 {
        let client = cluster.add_workload(0, number, &[1], None);
        cluster.add_workload(0, number + 20, &[1], None);

        let answer = if number % 2 == 0 {
            ask_again(&connect(&client, ip(VIP), 80).unwrap())
        } else {
            let socket = udp_socket(&client, ip(VIP), 80);
            socket.set_read_timeout(Some(answer_timeout())).unwrap();
            ask_udp(&socket)
        };
        *servers.entry(answer.unwrap()[..1].to_owned()).or_insert(0) += 1;
    }

    assert_eq!(servers.len(), 3, "{servers:?}");
    assert!(servers.values().all(|count| *count <= 5), "{servers:?}");
}

/// The server never closes its sockets, as if its FIN were lost behind unsent data.
#[test(namespaces)]
fn connections_last_while_a_workload_drains_and_are_reset_when_it_has_ended() {
    for rest in [Rest::Replica, Rest::NoReplica, Rest::NoService] {
        let cluster = cluster_with_service(2);
        let server = cluster.add_workload(1, 11, &[0, 1], Some("web"));
        serve(&server, "web");
        cluster.planes[1].update(|state| {
            let mut workload = state.workload("w11").unwrap().clone();
            workload.host_ports = vec![PublishedPort::new(Protocol::Tcp, 8000, 80)];
            state.set_workload("w11", workload).unwrap();
        });
        let [remote, local] =
            [0, 1].map(|host| cluster.add_workload(host, [20, 21][host], &[1], None));

        let ways = [
            ("VIP of a remote workload", &remote, ip(VIP), 80),
            ("VIP of a local workload", &local, ip(VIP), 80),
            ("mesh, other host", &cluster.client, cluster.addr(0), 8080),
            ("mesh, same host", &cluster.client, cluster.addr(1), 8080),
            ("mesh over IPv6", &cluster.client, ip("fd99::10"), 8080),
            (
                "mesh from the host",
                cluster.hosts[0].netns(),
                ip("127.0.0.1"),
                8080,
            ),
            ("host port", &cluster.client, cluster.addr(1), 8000),
        ];
        let connections = ways.map(|(way, client, addr, port)| {
            wait_until(way, TIMEOUT, || ask(client, addr, port).is_some());
            (way, connect(client, addr, port).unwrap())
        });

        if rest == Rest::Replica {
            serve(&cluster.add_workload(0, 12, &[0, 1], Some("web")), "other");
        }
        cluster.update_all(|state| {
            for network in ["ingress", "1"] {
                let mut endpoint = state.endpoint("w11", network).unwrap().clone();
                endpoint.phase = Phase::Draining;
                state.set_endpoint("w11", endpoint).unwrap();
            }
        });

        // Long enough for both searches for stale entries.
        std::thread::sleep(Duration::from_millis(600));
        for (way, connection) in &connections {
            let answer = ask_again(connection).unwrap_or_default();
            assert!(answer.starts_with("web "), "{rest:?}, {way}: {answer}");
        }

        cluster.update_all(|state| {
            state.remove_endpoint("w11", "ingress");
            state.remove_endpoint("w11", "1");
            state.remove_workload("w11");
            if rest == Rest::NoService {
                state.remove_service("web");
            }
        });
        for (way, connection) in connections {
            let error = error_on_next_use(connection);
            assert_eq!(error, ErrorKind::ConnectionReset, "{rest:?}, {way}");
        }
    }
}

#[test(root, programs("nft"))]
fn a_segment_outside_the_window_does_not_reset_a_connection_to_a_vip() {
    let cluster = cluster_with_service(1);
    let server = cluster.add_workload(0, 11, &[1], Some("web"));
    let client = cluster.add_workload(0, 12, &[1], None);
    serve(&server, "web");
    let connection = connect(&client, ip(VIP), 80).unwrap();

    // One of these numbers is far ahead of the window. The server then sends the segment again, unchanged.
    for sequence in [1_u32 << 30, 3 << 30] {
        let script = format!(
            "nft 'table ip stray{sequence} {{ chain out {{
                type filter hook postrouting priority 300
                tcp sport 80 tcp flags psh limit rate 1/day burst 1 packets tcp sequence set {sequence}
            }}; }}'"
        );
        shell(&server, &script);
        assert_eq!(ask_again(&connection).as_deref(), Some("web 10.0.1.12"));
    }
}

#[test(namespaces)]
fn a_service_without_workloads_is_like_a_closed_port() {
    let cluster = Cluster::new(1);
    cluster.add_dual_stack_network(1, Kind::Kernel);
    let vips = [ip(VIP), ip("fd00:1::100")];
    let service = Service::new("web")
        .with_vip("1", vips[0])
        .with_vip("1", vips[1]);
    cluster.update_all(|state| state.set_service("web", service.clone()));
    let client = cluster.add_dual_stack_workload(0, 12, &[1]);

    let senders = vips.map(|vip| {
        let unconnected = unconnected_udp_socket(&client, vip);
        for _ in 0..5 {
            unconnected.send_to(b"hit", (vip, 80)).unwrap();
        }

        let connected = udp_socket(&client, vip, 80);
        connected.send(b"?").unwrap();
        let errors = [
            connected.recv(&mut [0]).unwrap_err().kind(),
            connect(&client, vip, 80).unwrap_err().kind(),
        ];
        assert_eq!(errors, [ErrorKind::ConnectionRefused; 2], "{vip}");
        unconnected
    });

    // The flows that went nowhere reach the first workload.
    serve(
        &cluster.add_dual_stack_member(0, 11, &[1], Some("web")),
        "web",
    );
    for (sender, (vip, source)) in senders
        .iter()
        .zip(vips.iter().zip(["10.0.1.12", "fd00:1::12"]))
    {
        sender.connect((*vip, 80)).unwrap();
        expect(&format!("web {source}"), || ask_udp(sender));
    }
}

/// What is left of a service when its workload has ended.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Rest {
    Replica,
    NoReplica,
    NoService,
}

/// The service `web` has a VIP in the network 1, and publishes the port 8080.
fn cluster_with_service(hosts: u8) -> Cluster {
    let cluster = Cluster::new(hosts);
    cluster.add_network(1, |_| {});
    let service = Service::new("web")
        .with_vip("1", ip(VIP))
        .with_port(Protocol::Tcp, 8080, 80);
    cluster.update_all(|state| state.set_service("web", service.clone()));
    cluster
}

fn error_on_next_use(mut connection: TcpStream) -> ErrorKind {
    connection.set_read_timeout(Some(scaled(TIMEOUT))).unwrap();
    connection.write_all(b"\n").unwrap();
    connection.read(&mut [0; 64]).unwrap_err().kind()
}

const VIP: &str = "10.0.1.100";
const TIMEOUT: Duration = Duration::from_secs(20);
