use std::{
    io::ErrorKind,
    net::{TcpListener, TcpStream, UdpSocket},
    time::Duration,
};

use overlay_dataplane::{NetNs, PortKey, Protocol, Service};

use crate::{
    cluster::{Cluster, Kind, block_on},
    programs::{
        add_neighbour, ask, ask_udp, connect, expect, ip, serve, serve_at, serve_port, shell,
        udp_socket,
    },
};

#[test(namespaces)]
fn every_host_serves_a_published_port_with_the_address_of_the_client() {
    for kind in [Kind::Kernel, Kind::UserSpace, Kind::Encrypted] {
        let cluster = Cluster::new(2);
        let mut ingress =
            cluster.planes[0].read(|state| state.networks().next().unwrap().1.clone());
        kind.configure(&mut ingress);
        cluster.update_all(|state| state.set_network("ingress", ingress.clone()).unwrap());

        publish(&cluster);
        serve(&cluster.add_workload(1, 11, &[0], Some("web")), "web");
        expect_all_paths(&cluster);
    }
}

pub(crate) fn expect_all_paths(cluster: &Cluster) {
    for (host, client) in [
        ("192.0.2.10", "192.0.2.99"),
        ("192.0.2.11", "192.0.2.99"),
        ("fd99::10", "fd99::99"),
        ("fd99::11", "fd99::99"),
    ] {
        let expected = format!("web {client}");
        expect(&expected, || ask(&cluster.client, ip(host), 8080));

        let socket = udp_socket(&cluster.client, ip(host), 8080);
        expect(&expected, || ask_udp(&socket));
    }
}

#[test(namespaces)]
fn a_udp_client_that_began_before_the_port_was_published_is_served() {
    let cluster = Cluster::new(2);
    let socket = udp_socket(&cluster.client, cluster.addr(0), 8080);
    assert_eq!(ask_udp(&socket), None);

    publish(&cluster);
    serve(&cluster.add_workload(1, 11, &[0], Some("web")), "web");

    expect("web 192.0.2.99", || ask_udp(&socket));
}

#[test(namespaces)]
fn a_program_of_the_host_keeps_its_port_and_cannot_take_a_published_one() {
    let cluster = Cluster::new(1);
    let listen = || {
        cluster.hosts[0]
            .run(|| TcpListener::bind("0.0.0.0:8080"))
            .unwrap()
    };
    let program = listen().unwrap();

    publish(&cluster);
    serve(&cluster.add_workload(0, 11, &[0], Some("web")), "web");
    let in_use = cluster.sync(0).ports_in_use.clone();
    assert_eq!(in_use, [PortKey::new(Protocol::Tcp, 8080)].into());

    drop(program);
    expect("web 192.0.2.99", || {
        ask(&cluster.client, cluster.addr(0), 8080)
    });
    assert!(listen().is_err());

    cluster.update_all(|state| state.remove_service("web"));
    test_harness::wait_until("the port is released", Duration::from_secs(5), || {
        listen().is_ok()
    });
}

#[test(namespaces)]
fn a_program_that_binds_a_published_port_during_a_restart_gets_no_clients() {
    let mut cluster = Cluster::new(2);
    publish(&cluster);
    serve(&cluster.add_workload(1, 11, &[0], Some("web")), "web");

    let mut sockets = Vec::new();
    for (host, tcp, udp) in [
        (0, "[::]:8080", "0.0.0.0:8080"),
        (1, "192.0.2.11:8080", "[fd99::11]:8080"),
    ] {
        block_on(cluster.planes[host].stop());
        let bound = cluster.hosts[host].run(|| {
            (
                TcpListener::bind(tcp).unwrap(),
                UdpSocket::bind(udp).unwrap(),
            )
        });
        sockets.push(bound.unwrap());

        cluster.replace_stopped_plane(host, |_| {});
        assert!(cluster.sync(host).ports_in_use.is_empty());
        assert_eq!(cluster.sync(host).failures.len(), 2);
    }

    expect_all_paths(&cluster);

    // Not even local clients reach the program while the service has no endpoint.
    let connect =
        || TcpStream::connect_timeout(&(ip("127.0.0.1"), 8080).into(), Duration::from_millis(300));
    cluster.planes[0].update(|state| state.remove_endpoint("w11", "ingress"));
    cluster.sync(0);
    assert!(cluster.hosts[0].run(connect).unwrap().is_err());

    cluster.planes[0].update(|state| state.remove_service("web"));
    cluster.sync(0);
    assert!(cluster.hosts[0].run(connect).unwrap().is_ok());
}

#[test(namespaces)]
fn the_port_of_a_service_without_endpoints_is_reserved_and_refuses_clients() {
    let cluster = Cluster::new(1);
    let host = cluster.hosts[0].netns();
    publish(&cluster);
    assert!(
        host.run(|| TcpListener::bind("127.0.0.1:8080"))
            .unwrap()
            .is_err()
    );
    assert!(host.run(|| UdpSocket::bind("[::1]:8080")).unwrap().is_err());
    expect_refusals(&cluster);

    serve(&cluster.add_workload(0, 11, &[0], Some("web")), "web");
    expect("web 192.0.2.99", || {
        ask(&cluster.client, cluster.addr(0), 8080)
    });
    cluster.update_all(|state| state.remove_endpoint("w11", "ingress"));
    expect_refusals(&cluster);

    // The rules also hold while no data plane has a placeholder.
    block_on(cluster.planes[0].stop());
    serve_port(host, (ip("::"), 8080).into(), "program");
    expect_refusals(&cluster);
}

#[test(namespaces, programs("nft"))]
fn a_program_that_starts_first_after_a_boot_gets_no_clients() {
    let mut cluster = Cluster::new(2);
    publish(&cluster);

    shut_down(&cluster);
    serve_port(cluster.hosts[0].netns(), (ip("::"), 8080).into(), "program");
    cluster.replace_stopped_plane(0, |_| {});
    assert!(cluster.sync(0).ports_in_use.is_empty());
    expect_refusals(&cluster);

    serve(&cluster.add_workload(1, 11, &[0], Some("web")), "web");
    expect_all_paths(&cluster);
}

#[test(namespaces, programs("nft"))]
fn programs_that_had_a_port_first_keep_it_however_they_stop_and_start_around_a_boot() {
    let mut cluster = Cluster::new(1);
    let host = cluster.hosts[0].netns().clone();
    let sshd = host
        .run(|| TcpListener::bind("[::]:8080"))
        .unwrap()
        .unwrap();
    let resolver = host
        .run(|| UdpSocket::bind("127.0.0.53:8080"))
        .unwrap()
        .unwrap();
    publish(&cluster);
    serve(&cluster.add_workload(0, 11, &[0], Some("web")), "web");

    // They stop long enough before the data plane for the service to take over, and start after it.
    drop((sshd, resolver));
    expect("web 192.0.2.99", || {
        ask(&cluster.client, cluster.addr(0), 8080)
    });
    shut_down(&cluster);
    cluster.replace_stopped_plane(0, |_| {});
    expect("web 192.0.2.99", || {
        ask(&cluster.client, cluster.addr(0), 8080)
    });

    let (sshd, resolver) = host
        .run(|| {
            (
                TcpListener::bind("[::]:8080").unwrap(),
                UdpSocket::bind("127.0.0.53:8080").unwrap(),
            )
        })
        .unwrap();
    test_harness::wait_until("sshd has its port", Duration::from_secs(15), || {
        !cluster.sync(0).ports_in_use.is_empty()
    });
    connect(&cluster.client, cluster.addr(0), 8080).unwrap();
    sshd.set_nonblocking(true).unwrap();
    test_harness::wait_until("sshd has a client", Duration::from_secs(5), || {
        sshd.accept().is_ok()
    });

    udp_socket(&host, ip("127.0.0.53"), 8080)
        .send(b"?")
        .unwrap();
    resolver
        .set_read_timeout(Some(Duration::from_secs(5)))
        .unwrap();
    assert_eq!(resolver.recv(&mut [0; 8]).unwrap(), 1);
    let outside = udp_socket(&cluster.client, cluster.addr(0), 8080);
    expect("web 192.0.2.99", || ask_udp(&outside));
}

#[test(namespaces, programs("ip"))]
fn without_ipv6_addresses_only_an_earlier_program_gets_the_clients_of_the_ipv6_loopback() {
    let cluster = Cluster::with_prepared_hosts(1, |_, host| {
        shell(host.netns(), "ip -6 addr flush scope global");
    });
    let host = cluster.hosts[0].netns();
    serve_port(host, (ip("::1"), 8081).into(), "earlier");

    let service = Service::new("web")
        .with_port(Protocol::Tcp, 8080, 80)
        .with_port(Protocol::Tcp, 8081, 80);
    cluster.update_all(|state| state.set_service("web", service.clone()));
    serve_port(host, (ip("::1"), 8080).into(), "later");
    serve(&cluster.add_workload(0, 11, &[0], Some("web")), "web");

    expect("earlier ::1", || ask(host, ip("::1"), 8081));
    let error = connect(host, ip("::1"), 8080).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
}

/// Stops the first host's data plane and deletes its rules, as a boot would.
fn shut_down(cluster: &Cluster) {
    block_on(cluster.planes[0].stop());
    shell(cluster.hosts[0].netns(), "nft flush ruleset");
}

/// Port 8080 of the first host behaves like a closed one.
#[track_caller]
fn expect_refusals(cluster: &Cluster) {
    let host: &NetNs = cluster.hosts[0].netns();
    for (from, addr) in [
        (&*cluster.client, "192.0.2.10"),
        (&*cluster.client, "fd99::10"),
        (host, "127.0.0.1"),
        (host, "::1"),
    ] {
        let error = connect(from, ip(addr), 8080).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused, "TCP to {addr}");

        let socket = udp_socket(from, ip(addr), 8080);
        socket.send(b"?").unwrap();
        let error = socket.recv(&mut [0; 64]).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused, "UDP to {addr}");
    }
}

#[test(namespaces)]
fn programs_and_workloads_of_a_host_reach_a_port_at_all_its_addresses() {
    let cluster = Cluster::new(2);
    publish(&cluster);
    let server = cluster.add_workload(1, 11, &[0], Some("web"));
    serve(&server, "web");
    let workloads =
        [0, 1].map(|host| cluster.add_workload(host, 20 + u8::from(host == 1), &[], None));

    let mut cases = Vec::new();
    for addr in [
        "192.0.2.10",
        "192.0.2.11",
        "fd99::10",
        "fd99::11",
        "172.18.0.1",
    ] {
        // Only the server has a default route for IPv6, because it publishes a UDP port.
        cases.push((&server, addr));
        if ip(addr).is_ipv4() {
            cases.extend(workloads.iter().map(|from| (from, addr)));
        }
        cases.extend(cluster.hosts.iter().map(|host| (host.netns(), addr)));
    }
    for addr in ["127.0.0.1", "127.0.0.2", "::1"] {
        cases.extend(cluster.hosts.iter().map(|host| (host.netns(), addr)));
    }

    for (number, (from, addr)) in cases.into_iter().enumerate() {
        let server_of = |answer: Option<String>| Some(format!("{number} {addr} {}", &answer?[..3]));
        let expected = format!("{number} {addr} web");
        expect(&expected, || server_of(ask(from, ip(addr), 8080)));

        let socket = udp_socket(from, ip(addr), 8080);
        expect(&expected, || server_of(ask_udp(&socket)));
    }
}

#[test(namespaces)]
fn a_program_that_listens_at_one_address_keeps_only_that_one() {
    let mut cluster = Cluster::new(1);
    serve_at(cluster.hosts[0].netns(), "127.0.0.53", "resolver");

    let service = Service::new("web").with_port(Protocol::Udp, 80, 80);
    cluster.update_all(|state| state.set_service("web", service.clone()));
    serve(&cluster.add_workload(0, 11, &[0], Some("web")), "web");
    cluster.restart_plane(0);

    let outside = udp_socket(&cluster.client, cluster.addr(0), 80);
    expect("web 192.0.2.99", || ask_udp(&outside));
    let local = udp_socket(cluster.hosts[0].netns(), ip("127.0.0.53"), 80);
    expect("resolver 127.0.0.1", || ask_udp(&local));
}

#[test(slow, namespaces)]
fn thousands_of_ports_are_served_and_released() {
    let cluster = Cluster::new(2);
    let mut service = Service::new("rtp");
    for port in 10_000..14_000 {
        service = service.with_port(Protocol::Udp, port, 80);
    }
    cluster.update_all(|state| state.set_service("rtp", service.clone()));
    serve(&cluster.add_workload(1, 11, &[0], Some("rtp")), "rtp");

    for port in [10_000, 12_345, 13_999] {
        let socket = udp_socket(&cluster.client, cluster.addr(0), port);
        expect("rtp 192.0.2.99", || ask_udp(&socket));
    }

    cluster.update_all(|state| state.remove_service("rtp"));
    let bound = cluster.hosts[0].run(|| UdpSocket::bind("0.0.0.0:10000"));
    assert!(bound.unwrap().is_ok());
}

/// The hosts' routing prefers `eth1` for the client, which does not accept replies from there.
#[test(namespaces, programs("ip"))]
fn replies_leave_through_the_uplink_of_the_request() {
    let cluster = Cluster::new(2);
    let host = cluster.hosts[0].netns();
    let client = add_neighbour(host, "eth2");
    shell(
        &client,
        "ip addr add 203.0.113.1/24 dev eth2; ip addr add 198.51.100.7/32 dev lo",
    );
    shell(
        &client,
        "ip link set lo up; ip route add 203.0.113.10 dev eth2 src 198.51.100.7",
    );
    shell(
        host,
        "ip addr add 203.0.113.10/24 dev eth2; ip route add default via 192.0.2.99",
    );
    shell(host, "ip route add default via 203.0.113.1 table 100");
    shell(host, "ip rule add from 203.0.113.10 lookup 100");

    publish(&cluster);
    serve(&cluster.add_workload(1, 11, &[0], Some("web")), "web");

    expect("web 198.51.100.7", || {
        ask(&client, ip("203.0.113.10"), 8080)
    });
    expect("web 192.0.2.99", || {
        ask(&cluster.client, cluster.addr(0), 8080)
    });
}

/// Describes the service `web` with port 8080 for TCP and UDP.
pub(crate) fn publish(cluster: &Cluster) {
    let service = Service::new("web")
        .with_port(Protocol::Tcp, 8080, 80)
        .with_port(Protocol::Udp, 8080, 80);
    cluster.update_all(|state| state.set_service("web", service.clone()));
}
