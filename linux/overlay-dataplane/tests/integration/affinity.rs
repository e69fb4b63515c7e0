//! How each [`ServicePolicy`] selects a workload.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr, TcpStream, UdpSocket},
    time::Duration,
};

use ipnet::IpNet;
use overlay_dataplane::{NetNs, Phase, Protocol, Service, ServicePolicy};
use socket2::{Domain, Socket, Type};

use crate::{
    cluster::Cluster,
    programs::{answer_timeout, ask, ask_again, ask_udp, connect, ip, serve},
};

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

#[test(slow, namespaces)]
fn a_client_reaches_one_workload_through_every_host_and_scaling_moves_few_clients() {
    let mut cluster = Cluster::new(3);
    let addresses = client_addresses();
    let clients = cluster.lab.add_host("clients", &addresses).unwrap();
    let addresses: Vec<IpAddr> = addresses.iter().map(IpNet::addr).collect();

    set_service(&cluster, ServicePolicy::ClientAddress);
    for number in 0..3 {
        add_member(&cluster, number, &[0]);
    }
    let mut before = clients.run(|| workloads_of(&addresses, 20_000)).unwrap();

    for number in 3..5 {
        add_member(&cluster, number, &[0]);

        // With the source port of an earlier round, a UDP flow would rightly keep its workload.
        let udp_port = 20_000 + 100 * u16::from(number);
        let after = clients.run(|| workloads_of(&addresses, udp_port)).unwrap();

        let moved: Vec<_> = before
            .iter()
            .zip(&after)
            .filter(|(old, new)| old != new)
            .collect();
        let share = moved.len() as f64 / addresses.len() as f64;
        eprintln!(
            "with workload {}: {share:.3} of the clients moved",
            number + 1
        );
        assert!(
            (share - 1.0 / f64::from(number + 1)).abs() < 0.07,
            "{share}"
        );

        let newest = NAMES[usize::from(number)];
        let without_need = moved.iter().filter(|(_, new)| *new != newest).count();
        assert!(without_need <= 3, "{moved:?}");
        before = after;
    }

    set_service(&cluster, ServicePolicy::PerConnection);
    let reached = reached_by(&cluster.client, cluster.addr(0), 8080);
    assert!(reached.len() > 1, "{reached:?}");
}

#[test(namespaces)]
fn a_vip_follows_the_policy_of_its_service() {
    let cluster = Cluster::new(3);
    cluster.add_network(1, |_| {});
    set_service(&cluster, ServicePolicy::PerConnection);
    for number in 0..3 {
        add_member(&cluster, number, &[1]);
    }
    let clients: Vec<_> = (50..58)
        .map(|number| cluster.add_workload(usize::from(number % 3), number, &[1], None))
        .collect();
    let vip = ip("10.0.1.100");
    assert_eq!(reached_by(&clients[0], vip, 80).len(), 3);

    set_service(&cluster, ServicePolicy::ClientAddress);
    let mut reached_by_all = BTreeSet::new();
    for client in &clients {
        let reached = reached_by(client, vip, 80);
        assert_eq!(reached.len(), 1, "{reached:?}");
        reached_by_all.extend(reached);
    }
    assert!(reached_by_all.len() > 1);

    set_service(&cluster, ServicePolicy::PerConnection);
    assert_eq!(reached_by(&clients[0], vip, 80).len(), 3);
}

#[test(namespaces)]
fn a_local_workload_is_preferred_while_it_is_ready() {
    let cluster = Cluster::new(3);
    cluster.add_network(1, |_| {});
    set_service(&cluster, ServicePolicy::PreferLocal);
    for number in [0, 1, 3] {
        add_member(&cluster, number, &[0, 1]);
    }
    let clients = [0, 1, 2].map(|host| cluster.add_workload(host.into(), 50 + host, &[1], None));

    let reached = |host: usize| {
        let by_vip = reached_by(&clients[host], ip("10.0.1.100"), 80);
        assert_eq!(
            by_vip,
            reached_by(&cluster.client, cluster.addr(host), 8080)
        );
        by_vip.into_iter().collect::<String>()
    };
    assert_eq!([0, 1, 2].map(reached), ["ad", "b", "abd"]);

    cluster.update_all(|state| {
        for network in ["ingress", "1"] {
            let mut endpoint = state.endpoint("w12", network).unwrap().clone();
            endpoint.phase = Phase::Draining;
            state.set_endpoint("w12", endpoint).unwrap();
        }
    });
    assert_eq!(reached(1), "ad");
}

/// Beyond 32 workloads, the table of a port has empty slots.
#[test(slow, namespaces)]
fn each_of_many_workloads_gets_connections_and_none_is_lost() {
    let cluster = Cluster::new(1);
    set_service(&cluster, ServicePolicy::PerConnection);
    for number in 11..44 {
        let netns = cluster.add_workload(0, number, &[0], Some("web"));
        serve(&netns, number.to_string().leak());
    }

    let answers =
        (0..1000).map(|_| ask_again(&connect(&cluster.client, cluster.addr(0), 8080).unwrap()));
    let reached: BTreeSet<_> = answers.map(|answer| name_in(&answer.unwrap())).collect();
    assert_eq!(reached.len(), 33);
}

fn set_service(cluster: &Cluster, policy: ServicePolicy) {
    let mut service = Service::new("web")
        .with_vip("1", ip("10.0.1.100"))
        .with_port(Protocol::Tcp, 8080, 80)
        .with_port(Protocol::Udp, 8081, 80);
    service.policy = policy;
    cluster.update_all(|state| state.set_service("web", service.clone()));
}

fn add_member(cluster: &Cluster, number: u8, networks: &[u8]) {
    let host = usize::from(number % 3);
    let netns = cluster.add_workload(host, 11 + number, networks, Some("web"));
    serve(&netns, NAMES[usize::from(number)]);
}

/// 150 addresses of each IP version.
fn client_addresses() -> Vec<IpNet> {
    let ipv4 = (100..250).map(|last| format!("192.0.2.{last}/24"));
    let ipv6 = (100..250).map(|last| format!("fd99::{last}/64"));
    ipv4.chain(ipv6).map(|net| net.parse().unwrap()).collect()
}

/// The workload of each client address. It must be the same at each host, port and protocol.
fn workloads_of(clients: &[IpAddr], first_udp_port: u16) -> Vec<String> {
    let mut workloads = Vec::new();
    for &client in clients {
        let mut reached = BTreeSet::new();
        for last in 10..13 {
            let host = match client {
                IpAddr::V4(_) => ip(&format!("192.0.2.{last}")),
                IpAddr::V6(_) => ip(&format!("fd99::{last}")),
            };
            reached.insert(ask_tcp_from(client, host));
            reached.insert(ask_udp_from((client, first_udp_port + last).into(), host));
        }

        assert_eq!(reached.len(), 1, "{reached:?}");
        workloads.push(name_in(&reached.pop_first().unwrap()));
    }
    workloads
}

fn ask_tcp_from(client: IpAddr, host: IpAddr) -> String {
    let from = SocketAddr::new(client, 0);
    let socket = Socket::new(Domain::for_address(from), Type::STREAM, None).unwrap();
    socket.bind(&from.into()).unwrap();
    socket
        .connect_timeout(&SocketAddr::new(host, 8080).into(), answer_timeout())
        .unwrap();
    socket.set_read_timeout(Some(answer_timeout())).unwrap();

    ask_again(&TcpStream::from(socket)).unwrap()
}

fn ask_udp_from(client: SocketAddr, host: IpAddr) -> String {
    let socket = UdpSocket::bind(client).unwrap();
    socket.connect((host, 8081)).unwrap();
    socket
        .set_read_timeout(Some(Duration::from_secs(1)))
        .unwrap();

    (0..20).find_map(|_| ask_udp(&socket)).unwrap()
}

/// The workloads that 60 connections reach.
fn reached_by(client: &NetNs, to: IpAddr, port: u16) -> BTreeSet<String> {
    let answers = (0..60).filter_map(|_| ask(client, to, port));
    answers.map(|answer| name_in(&answer)).collect()
}

fn name_in(answer: &str) -> String {
    answer.split_once(' ').unwrap().0.to_owned()
}
