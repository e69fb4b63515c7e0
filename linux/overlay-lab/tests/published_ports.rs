//! The results of `overlay-lb` become rules of `overlay-linux` that forward real connections.
//! Requires root.
#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    clippy::disallowed_types,
    missing_docs,
    reason = "tests"
)]

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use overlay_lab::{Host, HttpClient, Lab};
use overlay_lb::Protocol;
use overlay_lb::swarm::{Endpoint, Phase, PublishedPort, View};
use overlay_linux::link::{
    Desired, IpVersion, Link, LinkName, Netlink, NetnsLink, Ownership, Route,
};
use overlay_linux::netns::NetNs;
use overlay_linux::nft::{Nft, Ruleset, SourceAddress};

#[test]
fn a_published_port_forwards_to_its_ready_tasks() {
    let Ok(tasks) = NetNs::create() else {
        return println!("skipped: needs root");
    };
    let mut lab = Lab::new().unwrap();
    let client = lab
        .add_host("client", &["192.0.2.9/24", "2001:db8::9/64"].map(net))
        .unwrap();
    let node = lab
        .add_host("node", &["192.0.2.1/24", "2001:db8::1/64"].map(net))
        .unwrap();
    connect_tasks(&node, tasks);
    let mut nft = Nft::open_in(node.netns()).unwrap();

    nft.reconcile(&rules([Phase::Ready, Phase::Ready], SourceAddress::Client))
        .unwrap();
    assert_eq!(
        answers(&client, "192.0.2.1:8080"),
        ["10.0.1.2 sees 192.0.2.9", "10.0.1.3 sees 192.0.2.9"]
    );
    assert_eq!(
        answers(&client, "[2001:db8::1]:8080"),
        ["fd00::2 sees 2001:db8::9", "fd00::3 sees 2001:db8::9"]
    );
    assert_eq!(
        answers(&node, "192.0.2.1:8080"),
        ["10.0.1.2 sees 192.0.2.1", "10.0.1.3 sees 192.0.2.1"]
    );
    for not_published in ["192.0.2.1:8081", "127.0.0.1:8080", "[::1]:8080"] {
        assert_eq!(
            get(&node, not_published).unwrap_err().kind(),
            io::ErrorKind::ConnectionRefused
        );
    }

    let ops = nft
        .reconcile(&rules(
            [Phase::Draining, Phase::Ready],
            SourceAddress::Client,
        ))
        .unwrap()
        .ops;
    assert!(ops.iter().all(|op| op.contains("element")), "{ops:?}");
    assert_eq!(
        answers(&client, "192.0.2.1:8080"),
        ["10.0.1.3 sees 192.0.2.9"]
    );

    nft.reconcile(&rules([Phase::Ready, Phase::Starting], SourceAddress::Host))
        .unwrap();
    assert_eq!(
        answers(&client, "192.0.2.1:8080"),
        ["10.0.1.2 sees 10.0.1.1"]
    );
    assert_eq!(
        answers(&client, "[2001:db8::1]:8080"),
        ["fd00::2 sees fd00::1"]
    );

    let mut established = client
        .run(|| TcpStream::connect("192.0.2.1:8080"))
        .unwrap()
        .unwrap();
    nft.reconcile(&rules(
        [Phase::Starting, Phase::Starting],
        SourceAddress::Host,
    ))
    .unwrap();
    established
        .set_read_timeout(Some(Duration::from_secs(20)))
        .unwrap();
    established.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
    assert!(
        io::read_to_string(established)
            .unwrap()
            .ends_with("10.0.1.2 sees 10.0.1.1")
    );
    assert_eq!(
        get(&client, "192.0.2.1:8080").unwrap_err().kind(),
        io::ErrorKind::ConnectionRefused
    );
}

/// The rules for two tasks in these phases.
fn rules(phases: [Phase; 2], source: SourceAddress) -> Ruleset {
    let tasks = phases.into_iter().zip(2..).map(|(phase, number)| {
        let mut task = Endpoint::new(format!("web.{number}"), "node", phase);
        task.service_id = "web".into();
        task.addresses = [format!("10.0.1.{number}"), format!("fd00::{number}")]
            .map(|addr| addr.parse().unwrap())
            .into();
        task.ports = vec![PublishedPort::new(Protocol::Tcp, 8080, 80)];
        task
    });
    Ruleset::published_ports(
        "ports",
        &[IpVersion::V4, IpVersion::V6],
        &View::new(tasks).mesh_table("node").servers(),
        source,
    )
}

/// Connects a namespace with the addresses of both tasks to the node. They answer with their
/// address and the client's.
fn connect_tasks(node: &Host, tasks: NetNs) {
    let listener = tasks.run(|| TcpListener::bind("[::]:80")).unwrap().unwrap();
    let mut eth0 = NetnsLink::new(tasks.into(), LinkName::new("eth0").unwrap());
    eth0.addresses = ["10.0.1.2/24", "10.0.1.3/24", "fd00::2/64", "fd00::3/64"]
        .map(net)
        .into();
    for gateway in ["10.0.1.1", "fd00::1"] {
        eth0 = eth0.with_route(Route::default_via(gateway.parse::<IpAddr>().unwrap()));
    }
    let mut desired = Desired::default();
    let link = Link::veth(eth0)
        .with_address(net("10.0.1.1/24"))
        .with_address(net("fd00::1/64"));
    desired.links.insert(LinkName::new("ve1").unwrap(), link);
    for sysctl in ["net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding"] {
        desired.sysctls.insert(sysctl.to_owned(), "1".to_owned());
    }
    let report = Netlink::open_in(node.netns())
        .unwrap()
        .reconcile(&Ownership::new("ve"), &desired)
        .unwrap();
    assert!(report.is_ok(), "{report}");
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let [own, peer] = [stream.local_addr(), stream.peer_addr()]
                .map(|addr| addr.unwrap().ip().to_canonical());
            let _ = stream.read(&mut [0; 1024]);
            let _ = write!(stream, "HTTP/1.0 200 OK\r\n\r\n{own} sees {peer}");
        }
    });
}

/// The different answers to 40 requests.
fn answers(from: &Host, server: &str) -> Vec<String> {
    (0..40)
        .map(|_| get(from, server).unwrap())
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect()
}

fn get(from: &Host, server: &str) -> io::Result<String> {
    let (client, server) = (
        HttpClient::new("/", Duration::from_secs(20)),
        server.parse::<SocketAddr>().unwrap(),
    );
    from.run(|| client.get(server).body)?
}

fn net(text: &str) -> ipnet::IpNet {
    text.parse().unwrap()
}
