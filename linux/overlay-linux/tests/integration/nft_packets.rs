//! Packets that rules translate and forward, between network namespaces.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use overlay_core::MacAddr;
use overlay_linux::link::{Desired, Link, Netlink, NetnsLink, Ownership, Route};
use overlay_linux::netns::NetNs;
use overlay_linux::nft::{
    BaseChain, Chain, Field, Hook, NatTarget, Nft, Rule, Ruleset, Statement, TableKey,
};

use crate::common::{TIMEOUT, name, netns};

#[test(namespaces)]
fn a_virtual_ip_is_translated_to_its_backends_in_turn() {
    let netns = netns();
    let mut desired = Desired::default();
    // All addresses of this network belong to the host.
    desired.links.insert(
        name("lo"),
        Link::existing().with_address(net("10.0.1.1/24")),
    );
    reconcile(&netns, &desired);
    let mut nft = Nft::open_in(&netns).unwrap();
    let vip = IpAddr::from([10, 0, 1, 2]);
    nft.reconcile(&vip_rules(vip, &["10.0.1.102", "10.0.1.103"]))
        .unwrap();
    netns
        .run(|| {
            serve("10.0.1.102:8001", "two");
            serve("10.0.1.103:8001", "three");
            let vip = SocketAddr::new(vip, 8001);
            let mut replies: Vec<String> = (0..4).map(|_| request(vip).unwrap()).collect();
            replies.sort_unstable();
            assert_eq!(replies, ["three", "three", "two", "two"]);
            assert_eq!(request_udp(vip), "datagram");
            nft.reconcile(&vip_rules(vip.ip(), &["10.0.1.103"]))
                .unwrap();
            assert_eq!(
                [request(vip).unwrap(), request(vip).unwrap()],
                ["three", "three"]
            );
            nft.reconcile(&vip_rules(vip.ip(), &["fd00::1"])).unwrap();
            assert_eq!(
                request(vip).unwrap_err().kind(),
                ErrorKind::ConnectionRefused,
                "no server of this IP version"
            );
            nft.clear().unwrap();
            assert!(request(vip).is_err());
        })
        .unwrap();
}

#[test(namespaces)]
fn servers_of_a_virtual_ip_change_as_elements_and_are_used_in_turn() {
    let netns = netns();
    let mut desired = Desired::default();
    desired.links.insert(name("lo"), Link::existing());
    reconcile(&netns, &desired);
    let checked = netns.run(|| {
        let listener = TcpListener::bind("0.0.0.0:80").unwrap();
        let vips = [1, 2].map(|host| IpAddr::from([127, 1, 0, host]));
        let (mut nft, mut present) = (
            Nft::open().unwrap(),
            BTreeMap::from(vips.map(|vip| (vip, Vec::new()))),
        );
        nft.reconcile(&Ruleset::virtual_ips("vip", &present))
            .unwrap();
        for count in 1..=20 {
            let servers: Vec<IpAddr> = (0..count).map(|host| [127, 2, 0, host].into()).collect();
            let next = BTreeMap::from(vips.map(|vip| (vip, servers.clone())));
            let [from, to] = [&present, &next].map(|vips| Ruleset::virtual_ip_entries("vip", vips));
            let ops = nft.update(&from, &to).unwrap().ops;
            assert_eq!(
                ops.iter().all(|op| op.contains("element")),
                ![2, 9, 17].contains(&count),
                "{ops:?}"
            );
            present = next;
            let mut reached = vips.map(|_| Vec::new());
            for _ in 0..count {
                for (vip, reached) in vips.iter().zip(&mut reached) {
                    let _client = TcpStream::connect((*vip, 80)).unwrap();
                    reached.push(listener.accept().unwrap().0.local_addr().unwrap().ip());
                    reached.sort_unstable();
                }
            }
            assert_eq!(reached, [servers.clone(), servers]);
        }

        // A VIP loses its chain together with its choice.
        let single = BTreeMap::from(vips.map(|vip| (vip, vec![IpAddr::from([127, 2, 0, 1])])));
        let [from, to] = [&present, &single].map(|vips| Ruleset::virtual_ip_entries("vip", vips));
        assert!(to.tables.values().all(|table| table.chains.is_empty()));
        nft.update(&from, &to).unwrap();
        let rest = nft.reconcile(&Ruleset::virtual_ips("vip", &single));
        assert!(rest.unwrap().ops.is_empty());
    });
    checked.unwrap();
}

#[test(namespaces)]
fn forwarded_flows_keep_the_client_address() {
    crate::common::require_fwd();
    let world = World::new();
    let mut ingress = Nft::open_in(&world.ingress).unwrap();
    ingress.reconcile(&world.rules(NODE)).unwrap();
    let mut node = Nft::open_in(&world.node).unwrap();
    node.reconcile(&translate_to_local_task()).unwrap();
    let listener = world
        .node
        .run(|| TcpListener::bind("169.254.77.2:80").unwrap())
        .unwrap();
    let service: SocketAddr = "10.7.0.1:8080".parse().unwrap();
    let short = Duration::from_millis(400);
    let connect = |timeout: Duration| {
        world
            .client
            .run(|| TcpStream::connect_timeout(&service, timeout))
            .unwrap()
    };
    // A new veth pair may drop packets until the kernel has noticed its carrier.
    let mut client = (0..20).find_map(|_| connect(short).ok()).unwrap();
    // After the handshake `accept` does not block.
    let (mut task, from) = listener.accept().unwrap();
    assert_eq!(
        from.ip(),
        IpAddr::V4(Ipv4Addr::new(10, 7, 0, 100)),
        "the task sees the client's address"
    );
    exchange(&mut client, &mut task);

    // Packets that are forwarded to an unused address are lost.
    let report = ingress.reconcile(&world.rules(UNUSED)).unwrap();
    assert!(
        report.ops.len() <= 2,
        "only one rule is replaced: {report:?}"
    );
    assert!(connect(short).is_err());

    ingress.reconcile(&world.rules(NODE)).unwrap();
    connect(TIMEOUT).unwrap();
}

/// client ── ingress node (10.7.0.1) ── backend node. The service has the address of the ingress
/// node.
struct World {
    client: Arc<NetNs>,
    ingress: Arc<NetNs>,
    node: Arc<NetNs>,
    device_index: u32,
}

impl World {
    fn new() -> Self {
        let client = netns();
        let ingress = netns();
        let node = netns();

        let mut desired = Desired::default();
        let peer = NetnsLink::new(client.clone(), name("eth0")).with_address(net("10.7.0.100/24"));
        desired.links.insert(
            name("unc"),
            Link::veth(peer).with_address(net("10.7.0.1/24")),
        );
        let mut peer = NetnsLink::new(node.clone(), name("eth0"))
            .with_mac(NODE_MAC)
            .with_address(net("169.254.77.2/24"));
        peer.routes
            .insert(Route::default_via(Ipv4Addr::new(169, 254, 77, 1).into()));
        let link = Link::veth(peer)
            .with_mac(OWN_MAC)
            .with_address(net("169.254.77.1/24"));
        desired.links.insert(name("unf"), link);
        for (key, value) in [
            ("net.ipv4.ip_forward", "1"),
            ("net.ipv4.conf.all.rp_filter", "0"),
            ("net.ipv4.conf.unf.rp_filter", "0"),
            ("net.ipv4.conf.unf.accept_local", "1"),
        ] {
            desired.sysctls.insert(key.to_owned(), value.to_owned());
        }
        let netlink = reconcile(&ingress, &desired);
        let device_index = netlink.interface("unf").unwrap().unwrap().index;
        Self {
            client,
            ingress,
            node,
            device_index,
        }
    }

    /// Forwards the packets of the service to `node`.
    fn rules(&self, node: Ipv4Addr) -> Ruleset {
        let forward = Rule::new()
            .when(Field::IpDestination, Ipv4Addr::new(10, 7, 0, 1))
            .when(Field::TcpDestination, 8080_u16)
            .then(Statement::Forward {
                device: self.device_index.into(),
                neighbour: IpAddr::from(node).into(),
            });
        let hook = Hook::Ingress {
            device: "unc".into(),
        };
        let ingress = Chain::base(BaseChain::filter(hook, 0)).rule(forward);

        let mut ruleset = Ruleset::default();
        ruleset
            .table(TableKey::netdev("fabric"))
            .chain("ingress", ingress);
        ruleset
    }
}

fn translate_to_local_task() -> Ruleset {
    let mut ruleset = Ruleset::default();
    let backend = "169.254.77.2:80".parse().unwrap();
    let rule = Rule::new()
        .when(Field::IifName, "eth0")
        .when(Field::TcpDestination, 8080_u16)
        .then(Statement::DestinationNat(NatTarget::socket(backend)));
    let base = BaseChain::nat(Hook::Prerouting, -100);
    ruleset
        .table(TableKey::ip("mesh"))
        .chain("pre", Chain::base(base).rule(rule));
    ruleset
}

fn vip_rules(vip: IpAddr, backends: &[&str]) -> Ruleset {
    let backends: Vec<IpAddr> = backends.iter().map(|addr| addr.parse().unwrap()).collect();
    Ruleset::virtual_ips("vip", &BTreeMap::from([(vip, backends)]))
}

/// Replies `word` to each connection, and "datagram" to each datagram, until the test ends.
fn serve(at: &str, word: &'static str) {
    let listener = TcpListener::bind(at).unwrap();
    let datagrams = UdpSocket::bind(at).unwrap();
    thread::spawn(move || {
        for stream in listener.incoming() {
            stream.unwrap().write_all(word.as_bytes()).unwrap();
        }
    });
    thread::spawn(move || {
        let mut buf = [0; 16];
        while let Ok((_, from)) = datagrams.recv_from(&mut buf) {
            datagrams.send_to(b"datagram", from).unwrap();
        }
    });
}

fn request(service: SocketAddr) -> std::io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&service, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut word = String::new();
    stream.read_to_string(&mut word)?;
    Ok(word)
}

fn request_udp(service: SocketAddr) -> String {
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    socket.connect(service).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.send(b"?").unwrap();
    let mut buf = [0; 16];
    let len = socket.recv(&mut buf).unwrap();
    String::from_utf8(buf.iter().copied().take(len).collect()).unwrap()
}

fn exchange(one: &mut TcpStream, other: &mut TcpStream) {
    let mut buf = [0; 4];
    for stream in [&mut *one, &mut *other] {
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    }
    one.write_all(b"ping").unwrap();
    other.read_exact(&mut buf).unwrap();
    other.write_all(b"pong").unwrap();
    one.read_exact(&mut buf).unwrap();
    assert_eq!(&buf, b"pong");
}

fn reconcile(netns: &NetNs, desired: &Desired) -> Netlink {
    let netlink = Netlink::open_in(netns).unwrap();
    let report = netlink.reconcile(&Ownership::new("test"), desired).unwrap();
    assert!(report.is_ok(), "{report}");
    netlink
}

fn net(net: &str) -> ipnet::IpNet {
    net.parse().unwrap()
}

/// The backend node, and an unused address.
const NODE: Ipv4Addr = Ipv4Addr::new(169, 254, 77, 2);
const UNUSED: Ipv4Addr = Ipv4Addr::new(169, 254, 77, 9);
const OWN_MAC: MacAddr = MacAddr::new([2, 0xfa, 0, 0, 0, 1]);
const NODE_MAC: MacAddr = MacAddr::new([2, 0xfa, 0, 0, 0, 2]);
