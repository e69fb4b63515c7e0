//! SCTP, which many kernels lack. `.ci/full kernels` runs these tests in a virtual machine.

use std::{
    collections::BTreeSet,
    io::{self, BufRead, BufReader, ErrorKind, Read, Write},
    net::{IpAddr, SocketAddr},
    thread,
};

use overlay_dataplane::{NetNs, PortKey, Protocol, PublishedPort, Service};
use socket2::{Domain, Socket, Type};

use super::{name_of_server, set_host_ports};
use crate::{
    cluster::{Cluster, Kind},
    programs::{answer_timeout, ip},
};

/// S407.
#[test(namespaces)]
#[ignore = "needs a kernel with SCTP: .ci/full kernels runs it"]
fn workloads_reach_each_other_in_all_kinds_of_networks() {
    let cluster = Cluster::new(2);

    for (network, kind) in (1..).zip(Kind::ALL) {
        cluster.add_dual_stack_network(network, kind);
        let [client, near, far] = [10, 20, 30].map(|base| base + network);
        let from = cluster.add_dual_stack_workload(0, client, &[network]);

        for (host, server, name) in [(0, near, "near"), (1, far, "far")] {
            let netns = cluster.add_dual_stack_workload(host, server, &[network]);
            serve(&netns, 80, name);

            for prefix in [format!("10.0.{network}."), format!("fd00:{network}::")] {
                let answer = ask(&from, ip(&format!("{prefix}{server}")), 80);
                assert_eq!(answer.unwrap(), format!("{name} {prefix}{client}"));
            }
        }
    }
}

/// S484.
#[test(namespaces)]
#[ignore = "needs a kernel with SCTP: .ci/full kernels runs it"]
fn a_vip_spreads_associations_over_its_members() {
    let cluster = Cluster::new(2);
    cluster.add_network(1, |_| {});
    let service = Service::new("web").with_vip("1", ip("10.0.1.100"));
    cluster.update_all(|state| state.set_service("web", service.clone()));

    let client = cluster.add_workload(0, 11, &[1], None);
    serve(&cluster.add_workload(0, 12, &[1], Some("web")), 80, "near");
    serve(&cluster.add_workload(1, 13, &[1], Some("web")), 80, "far");

    let answers = (0..4).map(|_| ask(&client, ip("10.0.1.100"), 80).unwrap());
    let servers = BTreeSet::from_iter(answers.map(name_of_server));
    assert_eq!(Vec::from_iter(servers), ["far", "near"]);
}

/// S564.
#[test(namespaces)]
#[ignore = "needs a kernel with SCTP: .ci/full kernels runs it"]
fn clients_reach_ports_of_the_mesh_and_of_a_host() {
    let cluster = Cluster::new(2);
    cluster.add_network(1, |_| {});
    publish(&cluster);
    serve(
        &cluster.add_workload(1, 11, &[0, 1], Some("web")),
        80,
        "web",
    );
    let host_port = PublishedPort::new(Protocol::Sctp, 9000, 80);
    set_host_ports(&cluster, 1, 11, &[host_port]);

    for kind in [Kind::Kernel, Kind::Encrypted] {
        for host in [0, 1] {
            cluster.set_ingress(host, kind);
        }

        for prefix in ["192.0.2.", "fd99::"] {
            for (host, port) in [(11, 9000), (11, 8080), (10, 8080)] {
                let to = ip(&format!("{prefix}{host}"));
                eprintln!("{kind:?}: {to}, port {port}");
                let answer = ask(&cluster.client, to, port);
                assert_eq!(answer.unwrap(), format!("web {prefix}99"));
            }
        }
    }
}

/// S680.
#[test(namespaces)]
#[ignore = "needs a kernel with SCTP: .ci/full kernels runs it"]
fn a_program_of_the_host_keeps_its_port_and_cannot_take_a_published_one() {
    let cluster = Cluster::new(2);
    serve(cluster.hosts[0].netns(), 8080, "program");
    publish(&cluster);
    serve(&cluster.add_workload(1, 11, &[0], Some("web")), 80, "web");

    for (host, server) in [(0, "program"), (1, "web")] {
        let answer = ask(&cluster.client, cluster.addr(host), 8080);
        assert_eq!(name_of_server(answer.unwrap()), server);
    }
    let in_use = [PortKey::new(Protocol::Sctp, 8080)].into();
    assert_eq!(cluster.sync(0).ports_in_use, in_use);

    let error = listen(cluster.hosts[1].netns(), 8080).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AddrInUse);
}

fn publish(cluster: &Cluster) {
    let service = Service::new("web").with_port(Protocol::Sctp, 8080, 80);
    cluster.update_all(|state| state.set_service("web", service.clone()));
}

/// Answers a message of [`MESSAGE_LEN`] bytes with the server's name and the client's address.
fn serve(netns: &NetNs, port: u16, name: &'static str) {
    let listener = listen(netns, port).unwrap();

    thread::spawn(move || {
        while let Ok((mut association, client)) = listener.accept() {
            let client = client.as_socket().unwrap().ip().to_canonical();
            association.read_exact(&mut [0; MESSAGE_LEN]).unwrap();
            let answer = format!("{name} {client}\n");
            association.write_all(answer.as_bytes()).unwrap();
        }
    });
}

fn listen(netns: &NetNs, port: u16) -> io::Result<Socket> {
    let any = SocketAddr::new(ip("::"), port);
    let listener = open(netns, any);
    listener.bind(&any.into())?;
    listener.listen(8)?;
    Ok(listener)
}

fn ask(from: &NetNs, to: IpAddr, port: u16) -> io::Result<String> {
    let to = SocketAddr::new(to, port);
    let mut association = open(from, to);
    association.connect_timeout(&to.into(), answer_timeout())?;
    association.set_read_timeout(Some(answer_timeout()))?;
    association.write_all(&[0; MESSAGE_LEN])?;

    let mut answer = String::new();
    BufReader::new(association).read_line(&mut answer)?;
    Ok(answer.trim_end().to_owned())
}

fn open(netns: &NetNs, addr: SocketAddr) -> Socket {
    let domain = Domain::for_address(addr);
    let protocol = Some(socket2::Protocol::SCTP);
    let opened = netns.run(|| Socket::new(domain, Type::STREAM, protocol));
    opened.unwrap().expect("the kernel has SCTP")
}

/// Long enough for several full packets, which the kernel hands to a device in one piece.
const MESSAGE_LEN: usize = 20_000;
