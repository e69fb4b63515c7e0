//! A TAP device against a Linux VXLAN device with its default offloads and no static neighbours.

#[path = "../../examples/tap/device.rs"]
mod device;

use std::fs::File;
use std::io::{Read, Write};
use std::net::{IpAddr, TcpListener, TcpStream, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::{thread, time::Duration};

use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::socket::{setsockopt, sockopt::UdpGsoSegment};
use overlay_core::{Network, VXLAN_PORT, tokio::Driver, wire::EthernetHeader};
use test_harness::{example, require_tun, scaled, wait_for};

use crate::support::{Random, port, vni};

#[test(namespaces, programs("ip", "mount"))]
fn the_tap_example_carries_tcp_and_udp() {
    let program = example("overlay-core", "tap");
    create_peer();
    let _example = Running(Command::new(program).stdout(Stdio::null()).spawn().unwrap());

    exchange_traffic();
}

#[test(namespaces, programs("ip", "mount"))]
fn the_driver_carries_tcp_and_udp_within_the_default_mtu() {
    run_driver(None);
}

#[test(namespaces, programs("ip", "mount"))]
fn the_driver_carries_tcp_and_udp_within_the_configured_mtu() {
    run_driver(Some(1300));
}

#[tokio::main(flavor = "current_thread")]
async fn run_driver(mtu: Option<u16>) {
    create_peer();
    let mut network = Network::default();
    network.mtu = mtu;
    network.add_local(port(1), [2, 0, 0, 0, 0, 1].into(), addresses(1));
    network.add_remote(
        [192, 0, 2, 2].into(),
        [2, 0, 0, 0, 0, 2].into(),
        addresses(2),
    );
    let driver = Driver::bind("192.0.2.1:4789".parse().unwrap(), VXLAN_PORT)
        .await
        .unwrap();
    driver.set_network(vni(42), network).await.unwrap();
    let mut port = driver.attach(port(1)).await.unwrap();

    let mut tap = device::create().unwrap();
    let mut reader = tap.try_clone().unwrap();
    let (sender, mut from_tap) = tokio::sync::mpsc::channel(64);
    thread::spawn(move || {
        let mut buffer = [0; 2048];
        while let Ok(len) = reader.read(&mut buffer) {
            let _ = sender.blocking_send(buffer[..len].to_vec());
        }
    });

    let max_len = EthernetHeader::LEN + usize::from(mtu.unwrap_or(1450));
    let mut traffic = tokio::task::spawn_blocking(exchange_traffic);
    loop {
        tokio::select! {
            Some(frame) = from_tap.recv() => port.send(frame).await.unwrap(),
            Some(frame) = port.receive() => {
                assert!(frame.len() <= max_len, "{} bytes", frame.len());
                tap.write_all(&frame).unwrap();
            }
            result = &mut traffic => break result.unwrap(),
        }
    }
}

/// Moves the test into a new network namespace, and runs the example's script there.
fn create_peer() {
    require_tun();
    unshare(CloneFlags::CLONE_NEWNET).unwrap();
    for script in [
        "mount -t tmpfs none /run",
        include_str!("../../examples/tap/peer.sh"),
    ] {
        let status = Command::new("sh").args(["-c", script]).status().unwrap();
        assert!(status.success(), "{script}");
    }
}

/// The peer speaks first, so it has to resolve our MAC address.
fn exchange_traffic() {
    let timeout = scaled(TIMEOUT);
    for (ours, theirs) in addresses(1).into_iter().zip(addresses(2)) {
        let listener = wait_for("tap0 has its address", TIMEOUT, || {
            TcpListener::bind((ours, 80)).ok()
        });
        let client = wait_for("the peer connects", TIMEOUT, || {
            on_peer(|| TcpStream::connect_timeout(&(ours, 80).into(), timeout)).ok()
        });
        let (server, _) = listener.accept().unwrap();
        transfer(&client, &server);
        transfer(&server, &client);

        let server = UdpSocket::bind((ours, 53)).unwrap();
        let client = on_peer(|| UdpSocket::bind((theirs, 53))).unwrap();
        server.send_to(&[7; 100], (theirs, 53)).unwrap();
        expect_datagram(&client, 100);
        client.send_to(&[7; 101], (ours, 53)).unwrap();
        expect_datagram(&server, 101);

        // A UDP super-frame, as QUIC sends them, keeps its message boundaries.
        setsockopt(&client, UdpGsoSegment, &1000).unwrap();
        client.send_to(&[7; 2500], (ours, 53)).unwrap();
        for len in [1000, 1000, 500] {
            expect_datagram(&server, len);
        }
    }
}

/// Sends enough for the kernel to build super-frames.
fn transfer(mut from: &TcpStream, mut to: &TcpStream) {
    let mut random = Random(1);
    let sent: Vec<u8> = (0..1 << 20).map(|_| random.next() as u8).collect();
    let mut received = vec![0; sent.len()];
    from.set_write_timeout(Some(scaled(TIMEOUT))).unwrap();
    to.set_read_timeout(Some(scaled(TIMEOUT))).unwrap();

    thread::scope(|scope| {
        scope.spawn(|| from.write_all(&sent).unwrap());
        to.read_exact(&mut received).unwrap();
    });
    assert!(received == sent);
}

#[track_caller]
fn expect_datagram(socket: &UdpSocket, len: usize) {
    socket.set_read_timeout(Some(scaled(TIMEOUT))).unwrap();
    assert_eq!(socket.recv(&mut [0; 4096]).unwrap(), len);
}

fn on_peer<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| {
        let thread = scope.spawn(|| {
            let netns = File::open("/run/netns/peer").unwrap();
            setns(netns, CloneFlags::CLONE_NEWNET).unwrap();
            work()
        });
        thread.join().unwrap()
    })
}

fn addresses(host: u8) -> [IpAddr; 2] {
    [
        [10, 9, 0, host].into(),
        format!("fd09::{host}").parse().unwrap(),
    ]
}

/// Ends a process when the test ends.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

const TIMEOUT: Duration = Duration::from_secs(10);
