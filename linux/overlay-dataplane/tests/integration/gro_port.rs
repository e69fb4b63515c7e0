//! Encrypted networks with a second port, over an underlay that carries packets of 1500 bytes.

use std::{
    io::{ErrorKind, Write},
    net::{TcpStream, UdpSocket},
    sync::Arc,
    time::Duration,
};

use nix::sys::socket::{
    setsockopt,
    sockopt::{UdpGroSegment, UdpGsoSegment},
};
use overlay_dataplane::{Config, GroPort, HostId, NetNs};
use test_harness::{scaled, wait_until};

use crate::{
    cluster::{Cluster, Kind, block_on},
    nat,
    programs::{ask, ask_again, connect, expect, ip, serve, shell, udp_socket},
};

#[test(namespaces, programs("ethtool", "ip", "nft"))]
fn datagrams_are_merged_once_both_hosts_have_the_port() {
    let mut pair = Pair::new(Cluster::new(2));
    let unrelated = pair.bind_port();
    pair.enable(0, DEDICATED);
    pair.transfer();
    assert_eq!(pair.received("merged"), 0);
    assert_is_empty(&unrelated);

    drop(unrelated);
    pair.enable(1, DEDICATED);
    pair.wait_until_merged();

    // The tunnel's counter covers both ports.
    let sent = || pair.cluster.planes[0].sent_bytes().unwrap()[&HostId::from("1")];
    let before = sent();
    pair.transfer();
    assert!(sent() - before >= BLOCK_LEN as u64);
}

#[test(slow, namespaces, programs("ethtool", "ip", "nft"))]
fn datagrams_are_merged_behind_nat() {
    let mut cluster = Cluster::new(2);
    let gateway = nat::move_behind_nat(&mut cluster);
    shell(gateway.netns(), "ethtool -K eth1 tx-udp-segmentation off");
    Pair::enabled(cluster).wait_until_merged();
}

#[test(slow, namespaces, programs("ethtool", "ip", "nft"))]
fn a_connection_survives_a_firewall_that_closes_or_limits_the_port() {
    for (host, hook, limit) in [
        (0, "output", ""),
        (1, "input", ""),
        (1, "input", "limit rate over 1 mbytes/second"),
    ] {
        let pair = Pair::enabled(Cluster::new(2));
        pair.wait_until_merged();

        let chain = format!("type filter hook {hook} priority 0; udp dport {PORT} {limit} drop;");
        let script = format!("nft 'table inet firewall {{ chain rules {{ {chain} }}; }}'");
        shell(pair.cluster.hosts[host].netns(), &script);
        wait_until("the data has left the port", TIMEOUT, || {
            let before = pair.received("merged");
            pair.transfer();
            pair.transfer();
            pair.received("merged") == before
        });
    }
}

#[test(namespaces, programs("ethtool", "ip", "nft"))]
fn the_other_user_of_the_port_gets_no_data_even_during_a_restart() {
    let mut pair = Pair::new(Cluster::new(2));
    let gossip = pair.bind_port();
    pair.enable(0, DEDICATED);
    pair.enable(1, GroPort::Shared(PORT));

    let hold_sockets = |config: &mut Config| {
        config.gro_port = Some(GroPort::Shared(PORT));
        config.socket_hold_time = Some(TIMEOUT);
    };
    pair.cluster.restart_plane_with(1, hold_sockets);
    let request = udp_socket(&pair.client, ip(SERVER), 80);
    request.set_read_timeout(Some(scaled(TIMEOUT))).unwrap();
    pair.wait_until_merged();

    // A stopped data plane reads nothing, so the flood fills its socket behind the request.
    block_on(pair.cluster.planes[1].stop());
    let sealed = || pair.cluster.planes[0].stats().user_plane_packets["sealed"];
    let before = sealed();
    request.send(b"?").unwrap();
    wait_until("the request has left", TIMEOUT, || sealed() > before);

    let peer = pair.socket_to_port();
    for _ in 0..10_000 {
        peer.send(&[0x48; 1400]).unwrap();
    }
    peer.send(b"ping").unwrap();
    assert_eq!(gossip.recv(&mut [0; 64]).unwrap(), b"ping".len());

    pair.cluster.restart_plane_with(1, hold_sockets);
    request.recv(&mut [0; 64]).unwrap();
    pair.wait_until_merged();
    assert_is_empty(&gossip);

    block_on(pair.cluster.planes[1].stop());
    let state_dir = pair.cluster.state_dir(1);
    let failures = pair.cluster.hosts[1].run(|| overlay_dataplane::remove_all(&state_dir));
    assert_eq!(failures.unwrap(), []);
}

/// Rules see only the first datagram of a batch, and any process of a peer can send one.
#[test(slow, namespaces, programs("ethtool", "ip", "nft"))]
fn plaintext_cannot_hide_behind_an_encrypted_datagram() {
    for cluster in [Cluster::new(2), Cluster::with_ipv6_underlay(2)] {
        cluster.add_network(2, |network| Kind::UserSpace.configure(network));
        let client = cluster.add_workload(0, 21, &[2], None);
        let server = cluster.add_workload(1, 22, &[2], None);
        serve(&server, "plain");
        let pair = Pair::enabled(cluster);
        pair.wait_until_merged();
        expect("plain 10.0.2.21", || ask(&client, ip("10.0.2.22"), 80));

        let dropped = || pair.cluster.planes[1].stats().user_plane_drops["invalid_datagram"];
        assert_eq!(dropped(), 0);

        let victim = server
            .run(|| UdpSocket::bind("0.0.0.0:9"))
            .unwrap()
            .unwrap();
        victim.set_read_timeout(Some(scaled(TIMEOUT))).unwrap();

        let mut encrypted = [0x48; 100];
        encrypted[4..7].copy_from_slice(&[0, 0x10, 1]); // the VNI of network 1
        let batch = [encrypted.as_slice(), &plain_datagram(b"hide")].concat();
        let process = pair.socket_to_port();
        setsockopt(&process, UdpGsoSegment, &100).unwrap();
        wait_until("the plaintext is dropped", TIMEOUT, || {
            process.send(&batch).unwrap();
            dropped() > 0
        });

        // Show that the datagram is valid by sending it to the ordinary port, which the peer's own rules would forbid.
        block_on(pair.cluster.planes[0].stop());
        shell(pair.cluster.hosts[0].netns(), "nft flush ruleset");
        let vtep = process.peer_addr().unwrap().ip();
        udp_socket(pair.cluster.hosts[0].netns(), vtep, 4789)
            .send(&plain_datagram(b"open"))
            .unwrap();
        let mut first = [0; 4];
        victim.recv(&mut first).unwrap();
        assert_eq!(&first, b"open");
        assert_is_empty(&victim);
    }
}

/// A VXLAN datagram of network 2, with a UDP packet from 10.0.2.21 to port 9 of 10.0.2.22.
fn plain_datagram(payload: &[u8; 4]) -> Vec<u8> {
    let vxlan = [8, 0, 0, 0, 0, 0x10, 2, 0];
    let ethernet = [2, 0x42, 10, 0, 2, 22, 2, 0x42, 10, 0, 2, 21, 8, 0];
    let ipv4 = [0x45, 0, 0, 32, 0, 0, 0, 0, 64, 17, 0x62, 0xa3];
    let addresses = [10, 0, 2, 21, 10, 0, 2, 22];
    let udp = [0, 9, 0, 9, 0, 12, 0, 0];
    [&vxlan[..], &ethernet, &ipv4, &addresses, &udp, payload].concat()
}

/// A connection from host 0 to host 1 in an encrypted network.
struct Pair {
    cluster: Cluster,
    client: Arc<NetNs>,
    stream: TcpStream,
}

impl Pair {
    fn new(cluster: Cluster) -> Self {
        let hosts = cluster.hosts.iter().map(overlay_lab::Host::netns);
        for netns in hosts {
            shell(netns, "ethtool -K eth1 gro on");
        }

        cluster.add_network(1, |network| Kind::Encrypted.configure(network));
        let client = cluster.add_workload(0, 11, &[1], None);
        serve(&cluster.add_workload(1, 12, &[1], None), "web");
        expect(ANSWER, || ask(&client, ip(SERVER), 80));

        let stream = connect(&client, ip(SERVER), 80).unwrap();
        stream.set_read_timeout(Some(scaled(TIMEOUT))).unwrap();
        stream.set_write_timeout(Some(scaled(TIMEOUT))).unwrap();
        Self {
            cluster,
            client,
            stream,
        }
    }

    fn enabled(cluster: Cluster) -> Self {
        let mut pair = Self::new(cluster);
        pair.enable(0, DEDICATED);
        pair.enable(1, DEDICATED);
        pair
    }

    /// Restarts a data plane with the port, and distributes its new profile.
    fn enable(&mut self, number: usize, port: GroPort) {
        let id = HostId::from(number.to_string());
        let mut host = self.cluster.planes[0].read(|state| state.description().hosts[&id].clone());
        self.cluster.restart_plane_with(number, |config| {
            config.gro_port = Some(port);
            if host.vtep.is_ipv6() {
                config.addr = host.vtep;
                config.state_dir.set_file_name(format!("ipv6-{number}"));
            }
        });

        host.profile = self.cluster.sync(number).profile.clone().unwrap();
        self.cluster
            .update_all(|state| state.set_host(id.clone(), host.clone()));
    }

    fn transfer(&self) {
        (&self.stream).write_all(&vec![b'x'; BLOCK_LEN]).unwrap();
        assert_eq!(ask_again(&self.stream).as_deref(), Some(ANSWER));
    }

    fn wait_until_merged(&self) {
        wait_until("nine in ten datagrams arrive merged", TIMEOUT, || {
            let [merged, opened] = ["merged", "opened"].map(|action| self.received(action));
            self.transfer();
            (self.received("merged") - merged) * 10 > (self.received("opened") - opened) * 9
        });
    }

    fn received(&self, action: &str) -> u64 {
        self.cluster.planes[1].stats().user_plane_packets[action]
    }

    /// Binds the port on host 1, as a gossip agent would.
    fn bind_port(&self) -> UdpSocket {
        let socket = self.cluster.hosts[1].run(|| UdpSocket::bind(("0.0.0.0", PORT)));
        let socket = socket.unwrap().unwrap();
        setsockopt(&socket, UdpGroSegment, &true).unwrap();
        socket.set_read_timeout(Some(scaled(TIMEOUT))).unwrap();
        socket
    }

    /// An ordinary socket on host 0.
    fn socket_to_port(&self) -> UdpSocket {
        let vtep = self.cluster.planes[0].read(|state| state.description().hosts["1"].vtep);
        udp_socket(self.cluster.hosts[0].netns(), vtep, PORT)
    }
}

#[track_caller]
fn assert_is_empty(socket: &UdpSocket) {
    socket.set_nonblocking(true).unwrap();
    let error = socket.recv(&mut [0; 64]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WouldBlock);
}

const PORT: u16 = 7946;
const DEDICATED: GroPort = GroPort::Dedicated(PORT);
const SERVER: &str = "10.0.1.12";
const ANSWER: &str = "web 10.0.1.11";
const BLOCK_LEN: usize = 1_000_000;
const TIMEOUT: Duration = Duration::from_secs(45);
