//! Published ports, in the routing mesh and in host mode.

use std::{io::ErrorKind, net::IpAddr};

use overlay_dataplane::{NetNs, Protocol, PublishedPort, Service};

use super::{set_host_ports, tcp_server, udp_server};
use crate::{
    cluster::Cluster,
    programs::{
        add_neighbour, answer_timeout, ask_again, ask_udp, connect, expect, ip, serve, serve_port,
        shell, udp_socket,
    },
    published_ports::publish,
};

/// S566.
#[test(namespaces)]
fn a_client_is_refused_if_nothing_listens_on_the_target_port() {
    let cluster = Cluster::new(2);
    publish(&cluster);
    let _server = cluster.add_workload(1, 11, &[0], Some("web"));
    set_host_ports(&cluster, 1, 11, &both_protocols(9000));

    for prefix in ["192.0.2.", "fd99::"] {
        for (host, port) in [(10, 8080), (11, 8080), (11, 9000)] {
            expect_refusal(&cluster.client, ip(&format!("{prefix}{host}")), port);
        }
    }
}

/// S567, S577, S578, S579.
#[test(namespaces)]
fn only_the_ports_that_are_published_at_present_lead_to_a_workload() {
    let cluster = Cluster::new(2);
    let publish_as = |port| {
        let mut service = Service::new("web");
        service.ports = both_protocols(port).into();
        cluster.update_all(|state| state.set_service("web", service.clone()));
    };
    publish_as(8080);
    let server = cluster.add_workload(1, 11, &[0], Some("web"));
    serve(&server, "web");
    serve_port(&server, (ip("::"), 8080).into(), "private");

    let expect_only = |open: Option<u16>| {
        for host in &cluster.hosts {
            for (from, to) in [
                (&cluster.client, host.addr()),
                (host.netns(), ip("127.0.0.1")),
            ] {
                for port in [80, 8080, 8081] {
                    if open == Some(port) {
                        expect("web", || tcp_server(from, to, port));
                        expect("web", || udp_server(from, to, port));
                    } else {
                        let error = connect(from, to, port).unwrap_err();
                        assert_eq!(error.kind(), ErrorKind::ConnectionRefused, "{to}:{port}");
                        assert_eq!(udp_server(from, to, port), None, "{to}:{port}");
                    }
                }
            }
        }
    };

    expect_only(Some(8080));
    publish_as(8081);
    expect_only(Some(8081));

    cluster.update_all(|state| {
        state.remove_endpoint("w11", "ingress");
        state.remove_workload("w11");
        state.remove_service("web");
    });
    expect_only(None);
}

/// S949, S950.
#[test(namespaces)]
fn two_services_share_a_port_number_and_each_outlasts_the_other() {
    for (removed, id) in [("tcp", "w11"), ("udp", "w12")] {
        let cluster = Cluster::new(2);
        for (number, name, protocol) in [(11, "tcp", Protocol::Tcp), (12, "udp", Protocol::Udp)] {
            let service = Service::new(name).with_port(protocol, 8080, 80);
            cluster.update_all(|state| state.set_service(name, service.clone()));
            serve(&cluster.add_workload(1, number, &[0], Some(name)), name);
        }

        let stream = connect(&cluster.client, cluster.addr(0), 8080).unwrap();
        let flow = udp_socket(&cluster.client, cluster.addr(0), 8080);
        flow.set_read_timeout(Some(answer_timeout())).unwrap();
        assert_eq!(ask_again(&stream).unwrap(), "tcp 192.0.2.99");
        assert_eq!(ask_udp(&flow).unwrap(), "udp 192.0.2.99");

        cluster.update_all(|state| {
            state.remove_endpoint(id, "ingress");
            state.remove_workload(id);
            state.remove_service(removed);
        });
        if removed == "udp" {
            assert_eq!(ask_again(&stream).unwrap(), "tcp 192.0.2.99");
            expect("tcp", || tcp_server(&cluster.client, cluster.addr(0), 8080));
        } else {
            assert_eq!(ask_udp(&flow).unwrap(), "udp 192.0.2.99");
            expect("udp", || udp_server(&cluster.client, cluster.addr(0), 8080));
        }
    }
}

/// S691, S692, S693, S695.
#[test(namespaces)]
fn a_host_port_leads_to_the_member_on_that_host_and_is_closed_on_the_others() {
    let cluster = Cluster::new(3);
    cluster.add_network(1, |_| {});
    cluster.update_all(|state| state.set_service("web", Service::new("web")));
    let members = [(0, 11, "first"), (1, 12, "second")];
    for (host, number, name) in members {
        serve(&cluster.add_workload(host, number, &[1], Some("web")), name);
        set_host_ports(&cluster, host, number, &both_protocols(9000));
    }

    for (host, _, name) in members {
        for _ in 0..10 {
            let stream = connect(&cluster.client, cluster.addr(host), 9000).unwrap();
            assert_eq!(ask_again(&stream).unwrap(), format!("{name} 192.0.2.99"));
        }
    }
    expect_refusal(&cluster.client, cluster.addr(2), 9000);
}

/// S581, S607, S608, S609, S610, S611, S612. The port 9000 is in host mode.
#[test(namespaces, programs("ip"))]
fn everything_on_a_host_reaches_its_published_ports_at_its_address() {
    let cluster = Cluster::new(1);
    let host = cluster.hosts[0].netns();
    let in_bridge = add_neighbour(host, "veth0");
    shell(
        host,
        "ip link add docker0 up type bridge
         ip link set veth0 master docker0
         ip addr add 172.17.0.1/16 dev docker0",
    );
    shell(
        &in_bridge,
        "ip addr add 172.17.0.2/16 dev veth0; ip route add default via 172.17.0.1",
    );

    cluster.add_network(1, |_| {});
    cluster.add_network(2, |_| {});
    publish(&cluster);
    let server = cluster.add_workload(0, 11, &[0, 1], Some("web"));
    set_host_ports(&cluster, 0, 11, &both_protocols(9000));
    serve(&server, "web");
    let in_same_network = cluster.add_workload(0, 12, &[1], None);
    let in_other_network = cluster.add_workload(0, 13, &[2], None);

    for (client, from, to) in [
        ("the host", host, "127.0.0.1"),
        ("the host", host, "::1"),
        ("the host", host, "192.0.2.10"),
        ("the host", host, "fd99::10"),
        ("a container in a bridge", &in_bridge, "192.0.2.10"),
        ("the same network", &in_same_network, "192.0.2.10"),
        ("another network", &in_other_network, "192.0.2.10"),
        ("the server", &server, "192.0.2.10"),
    ] {
        for port in [8080, 9000] {
            eprintln!("from {client} to {to}, port {port}");
            expect("web", || tcp_server(from, ip(to), port));
            expect("web", || udp_server(from, ip(to), port));
        }
    }
}

/// Publishes the port 80.
fn both_protocols(port: u16) -> [PublishedPort; 2] {
    [Protocol::Tcp, Protocol::Udp].map(|protocol| PublishedPort::new(protocol, port, 80))
}

#[track_caller]
fn expect_refusal(from: &NetNs, to: IpAddr, port: u16) {
    let error = connect(from, to, port).unwrap_err();
    assert_eq!(
        error.kind(),
        ErrorKind::ConnectionRefused,
        "TCP {to} {port}"
    );

    let socket = udp_socket(from, to, port);
    socket.set_read_timeout(Some(answer_timeout())).unwrap();
    socket.send(b"?").unwrap();
    let error = socket.recv(&mut [0; 64]).unwrap_err();
    assert_eq!(
        error.kind(),
        ErrorKind::ConnectionRefused,
        "UDP {to} {port}"
    );
}
