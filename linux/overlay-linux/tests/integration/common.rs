//! Support for tests: namespaces, an underlay between two hosts, traffic.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use overlay_core::{MacAddr, Vni};
use overlay_linux::link::{
    Desired, FdbEntry, Link, LinkName, NeighbourKey, Netlink, NetnsLink, Ownership, Report, Route,
    Vxlan,
};
use overlay_linux::netns::NetNs;
use overlay_linux::nft::{Chain, Nft, NftError, Rule, Ruleset, Statement, TableKey};

pub fn netns() -> Arc<NetNs> {
    Arc::new(NetNs::create().unwrap())
}

/// Ends the test on a kernel that lacks the statement `fwd`, such as that of WSL2.
pub fn require_fwd() {
    let rule = Rule::new().then(Statement::Transmit(1_u32.into()));
    let mut ruleset = Ruleset::default();
    ruleset
        .table(TableKey::netdev("probe"))
        .chain("probe", Chain::default().rule(rule));

    let applied = Nft::open_in(&netns()).unwrap().reconcile(&ruleset);
    if matches!(
        applied,
        Err(NftError::Rejected {
            errno: Errno::ENOENT,
            ..
        })
    ) {
        test_harness::cannot_run("this kernel lacks the module nft_fwd_netdev");
    }
}

/// Runs a shell script in a namespace, and returns its output.
pub fn run(netns: &NetNs, script: &str) -> String {
    let output = netns.run(|| {
        std::process::Command::new("sh")
            .args(["-ec", script])
            .output()
    });
    let output = output.unwrap().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

pub fn name(name: &str) -> LinkName {
    LinkName::new(name).unwrap()
}

pub fn vni(vni: u32) -> Vni {
    Vni::new(vni).unwrap()
}

pub fn ownership() -> Ownership {
    Ownership::new("test")
        .with_tables(1000..=1999)
        .with_rules(0..=199)
}

pub fn reconcile(netlink: &Netlink, desired: &Desired) -> Report {
    let report = netlink.reconcile(&ownership(), desired).unwrap();
    assert!(report.is_ok(), "{report}");
    report
}

/// Reconciles and checks that a second call does nothing.
pub fn reconcile_fully(netlink: &Netlink, desired: &Desired) {
    reconcile(netlink, desired);
    let again = reconcile(netlink, desired);
    assert!(again.is_noop(), "{again}");
}

/// One task of the overlay test network 10.0.1.0/24.
#[derive(Clone)]
pub struct Task {
    pub netns: Arc<NetNs>,
    pub ip: Ipv4Addr,
}

/// The desired state of one host in an overlay network with VNI 4097: a bridge, a VXLAN device, the
/// local task, and the entries for the remote task.
pub fn overlay(host: IpAddr, task: &Task, remote_host: IpAddr, remote_task: Ipv4Addr) -> Desired {
    let (bridge, tunnel) = (name("ob001001"), name("ov001001"));
    let mut desired = Desired::default();
    desired
        .links
        .insert(bridge.clone(), Link::bridge().with_mtu(1450_u32));
    let vxlan = Link::vxlan(Vxlan::new(vni(4097), host).with_proxy());
    desired.links.insert(
        tunnel.clone(),
        vxlan.with_mtu(1450_u32).with_master(bridge.clone()),
    );
    let mut peer = NetnsLink::new(task.netns.clone(), name("eth0"))
        .with_mac(MacAddr::from_ipv4(task.ip))
        .with_mtu(1450_u32)
        .with_address(
            ipnet::Ipv4Net::new(task.ip, 24)
                .map(ipnet::IpNet::V4)
                .unwrap(),
        );
    peer.routes
        .insert(Route::default_via("10.0.1.1".parse().unwrap()));
    desired.links.insert(
        name("ve1"),
        Link::veth(peer).with_mtu(1450_u32).with_master(bridge),
    );
    let mac = MacAddr::from_ipv4(remote_task);
    desired.neighbours.insert(
        NeighbourKey {
            dev: tunnel.clone(),
            ip: remote_task.into(),
        },
        mac,
    );
    desired.fdb.insert(FdbEntry {
        dev: tunnel,
        mac,
        dst: remote_host,
        vni: None,
    });
    desired
}

/// Connects two hosts by a veth pair, with these addresses and prefix lengths.
pub fn wire(a: &NetNs, address_a: &str, b: &Arc<NetNs>, address_b: &str) {
    let peer = NetnsLink::new(b.clone(), name("eth0"))
        .with_address(address_b.parse::<ipnet::IpNet>().unwrap());
    let mut desired = Desired::default();
    desired.links.insert(
        name("un0"),
        Link::veth(peer).with_address(address_a.parse::<ipnet::IpNet>().unwrap()),
    );
    let report = Netlink::open_in(a)
        .unwrap()
        .reconcile(&Ownership::new("test"), &desired)
        .unwrap();
    assert!(report.is_ok(), "{report}");
}

/// Sends a megabyte from one namespace to a server in another one. Returns the client's address as
/// the server sees it.
pub fn tcp(client: &NetNs, server: &NetNs, ip: IpAddr) -> IpAddr {
    const LEN: usize = 1 << 20;
    let listener = server
        .run(|| TcpListener::bind(SocketAddr::new(ip, 0)))
        .unwrap()
        .unwrap();
    let to = listener.local_addr().unwrap();
    let server = thread::spawn(move || {
        let (mut stream, from) = listener.accept().unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut received = Vec::new();
        stream.read_to_end(&mut received).unwrap();
        assert_eq!(received.len(), LEN);
        stream.write_all(b"done").unwrap();
        from.ip()
    });
    let mut stream = client
        .run(|| TcpStream::connect_timeout(&to, TIMEOUT))
        .unwrap()
        .unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(&vec![7; LEN]).unwrap();
    stream.shutdown(std::net::Shutdown::Write).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert_eq!(answer, "done");
    server.join().unwrap()
}

/// Sends an ICMP echo request with `len` bytes of payload and waits for the reply. Needs
/// `net.ipv4.ping_group_range` in the namespace.
pub fn ping(from: &NetNs, to: IpAddr, len: usize) {
    use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
    let socket = from
        .run(|| {
            socket(
                AddressFamily::Inet,
                SockType::Datagram,
                SockFlag::empty(),
                SockProtocol::Icmp,
            )
        })
        .unwrap()
        .unwrap();
    let socket = UdpSocket::from(socket);
    socket.connect(SocketAddr::new(to, 0)).unwrap();
    socket
        .set_read_timeout(Some(Duration::from_millis(100)))
        .unwrap();
    let mut echo = vec![0; 8 + len];
    echo[0] = 8;
    let mut reply = vec![0; 65536];
    // A new veth pair may drop packets for up to a second, until the kernel has noticed its
    // carrier.
    let received = (0..50).find_map(|_| {
        socket.send(&echo).unwrap();
        socket.recv(&mut reply).ok()
    });
    assert_eq!(
        (received, reply[0]),
        (Some(8 + len), 0),
        "the length of the reply"
    );
}

pub const TIMEOUT: Duration = Duration::from_secs(30);
