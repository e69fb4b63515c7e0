//! The tokio driver on loopback.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::support::{A, B, C, arp, framed, ipv4, mac, port, udp, vni};
use overlay_core::tokio::{Driver, DriverError};
use overlay_core::wire::{ArpOperation, EtherType};
use overlay_core::{DropReason, Location, MacAddr, Network, NetworkError};
use tokio::time::{sleep, timeout};

#[test]
#[tokio::main(flavor = "current_thread")]
async fn arp_requests_get_a_reply_and_frames_arrive() {
    let [(a_driver, a_addr), (c_driver, c_addr)] = drivers().await;
    a_driver
        .set_network(
            vni(1),
            network(Location::Port(port(1)), Location::Vtep(c_addr)),
        )
        .await
        .unwrap();
    c_driver
        .set_network(
            vni(1),
            network(Location::Vtep(a_addr), Location::Port(port(1))),
        )
        .await
        .unwrap();
    let (mut a, mut c) = (
        a_driver.attach(port(1)).await.unwrap(),
        c_driver.attach(port(1)).await.unwrap(),
    );

    a.send(arp(ArpOperation::Request, A, mac(A), C))
        .await
        .unwrap();
    let reply = timeout(TIMEOUT, a.receive()).await.unwrap().unwrap();
    assert_eq!(reply[6..12], mac(C).octets());

    let frame = framed(
        mac(A),
        mac(C),
        EtherType::IPV4,
        &ipv4(A, C, 17, 64, &udp(b"hello")),
    );
    a.send(frame.clone()).await.unwrap();
    assert_eq!(timeout(TIMEOUT, c.receive()).await.unwrap(), Some(frame));
    assert_eq!(
        (
            a_driver.stats().await.unwrap().sent,
            c_driver.stats().await.unwrap().delivered
        ),
        (1, 1)
    );
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_broadcast_reaches_local_and_remote_ports() {
    let [(a_driver, a_addr), (c_driver, c_addr)] = drivers().await;
    let flooding = |network: Network| {
        let mut network = network;
        network.flood = true;
        network
    };
    let mut network_of_a = flooding(network(Location::Port(port(1)), Location::Vtep(c_addr)));
    network_of_a
        .forwarding_table
        .insert(mac(B), Location::Port(port(2)));
    a_driver.set_network(vni(1), network_of_a).await.unwrap();
    c_driver
        .set_network(
            vni(1),
            flooding(network(Location::Vtep(a_addr), Location::Port(port(1)))),
        )
        .await
        .unwrap();
    let (a, mut b, mut c) = (
        a_driver.attach(port(1)).await.unwrap(),
        a_driver.attach(port(2)).await.unwrap(),
        c_driver.attach(port(1)).await.unwrap(),
    );
    let frame = framed(
        mac(A),
        MacAddr::BROADCAST,
        EtherType::new(0x88b5),
        b"broadcast",
    );
    a.send(frame.clone()).await.unwrap();
    for other in [&mut b, &mut c] {
        assert_eq!(
            timeout(TIMEOUT, other.receive()).await.unwrap().as_ref(),
            Some(&frame)
        );
    }
}

#[cfg(feature = "seal")]
#[test]
#[tokio::main(flavor = "current_thread")]
async fn an_encrypted_network_needs_its_key() {
    use overlay_core::seal::{Algorithm, KeyId, SealKey};
    let keys = |byte| {
        [(
            KeyId::new(1),
            SealKey::new(Algorithm::Aes256Gcm, &[byte; 32]).unwrap(),
        )]
        .into()
    };
    let [(a_driver, a_addr), (c_driver, c_addr)] = drivers().await;
    let encrypted = |network: Network| {
        let mut network = network;
        network.encrypted = true;
        network
    };
    a_driver
        .set_network(
            vni(1),
            encrypted(network(Location::Port(port(1)), Location::Vtep(c_addr))),
        )
        .await
        .unwrap();
    c_driver
        .set_network(
            vni(1),
            encrypted(network(Location::Vtep(a_addr), Location::Port(port(1)))),
        )
        .await
        .unwrap();
    let (a, mut c) = (
        a_driver.attach(port(1)).await.unwrap(),
        c_driver.attach(port(1)).await.unwrap(),
    );
    let frame = framed(
        mac(A),
        mac(C),
        EtherType::IPV4,
        &ipv4(A, C, 17, 64, &udp(b"secret")),
    );

    // Frames and commands have separate queues, so wait until the frame has met the missing key.
    a.send(frame.clone()).await.unwrap();
    let start = std::time::Instant::now();
    while a_driver.stats().await.unwrap().sent == 0 {
        assert!(start.elapsed() < TIMEOUT);
        sleep(Duration::from_millis(1)).await;
    }

    a_driver
        .set_keys(vni(1), KeyId::new(1), keys(7))
        .await
        .unwrap();
    c_driver
        .set_keys(vni(1), KeyId::new(1), keys(8))
        .await
        .unwrap();
    // The receiver has another key.
    a.send(frame.clone()).await.unwrap();
    assert!(
        timeout(Duration::from_millis(200), c.receive())
            .await
            .is_err()
    );
    c_driver
        .set_keys(vni(1), KeyId::new(1), keys(7))
        .await
        .unwrap();
    a.send(frame.clone()).await.unwrap();
    assert_eq!(timeout(TIMEOUT, c.receive()).await.unwrap(), Some(frame));

    let sender_stats = a_driver.stats().await.unwrap();
    let stats = c_driver.stats().await.unwrap();
    assert_eq!(
        [
            sender_stats.send_failures,
            stats.dropped(DropReason::NotDecrypted)
        ],
        [1, 1],
        "one frame had no key, and one the wrong key"
    );
    assert_eq!(
        stats.dropped(DropReason::NotEncrypted),
        0,
        "a frame was sent as plain text"
    );
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn errors_and_drops_are_reported() {
    let [(a_driver, a_addr), (_, c_addr)] = drivers().await;
    a_driver
        .set_network(
            vni(1),
            network(Location::Port(port(1)), Location::Vtep(c_addr)),
        )
        .await
        .unwrap();
    let error = a_driver
        .set_network(
            vni(2),
            network(Location::Port(port(1)), Location::Vtep(c_addr)),
        )
        .await;
    let reason = NetworkError::PortTaken {
        port: port(1),
        vni: vni(1),
    };
    assert_eq!(error, Err(DriverError::Network(reason)));

    let unknown_vtep = tokio::net::UdpSocket::bind("127.0.0.3:0").await.unwrap();
    let bytes = crate::support::datagram(vni(1), &framed(mac(C), mac(A), EtherType::IPV4, b""));
    unknown_vtep
        .send_to(&bytes, a_driver.local_addr())
        .await
        .unwrap();
    let mut waits = 0;
    while a_driver
        .stats()
        .await
        .unwrap()
        .dropped(DropReason::UnknownVtep)
        == 0
    {
        assert!(
            waits < 500,
            "no datagram from 127.0.0.3 arrived at {a_addr}"
        );
        waits += 1;
        sleep(Duration::from_millis(10)).await;
    }
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_frame_for_a_port_that_is_not_attached_is_counted() {
    let [(driver, _), _] = drivers().await;
    let both_local = network(Location::Port(port(1)), Location::Port(port(2)));
    driver.set_network(vni(1), both_local).await.unwrap();
    let mut a = driver.attach(port(1)).await.unwrap();

    // The ARP reply shows that the frame before it has been handled.
    a.send(framed(mac(A), mac(C), EtherType::IPV4, b""))
        .await
        .unwrap();
    a.send(arp(ArpOperation::Request, A, mac(A), C))
        .await
        .unwrap();
    timeout(TIMEOUT, a.receive()).await.unwrap();

    assert_eq!(driver.stats().await.unwrap().delivery_failures, 1);
}

#[test]
#[tokio::main(flavor = "current_thread")]
async fn a_closed_driver_returns_errors() {
    let [(a_driver, _), _] = drivers().await;
    let mut a = a_driver.attach(port(1)).await.unwrap();
    let addr = a_driver.local_addr();
    a_driver.shutdown().await;
    assert_eq!(
        a_driver.stats().await.unwrap_err(),
        DriverError::Stopped { addr }
    );
    assert_eq!(a.receive().await, None);
    assert_eq!(a.send(vec![]).await, Err(DriverError::Stopped { addr }));
    std::net::UdpSocket::bind(addr).expect("the port is free again");
}

const TIMEOUT: Duration = Duration::from_secs(10);

/// Two drivers on the same UDP port of two addresses.
async fn drivers() -> [(Driver, IpAddr); 2] {
    let [first, second] = [[127, 0, 0, 1], [127, 0, 0, 2]].map(IpAddr::from);
    for _ in 0..20 {
        let free = std::net::UdpSocket::bind((first, 0))
            .unwrap()
            .local_addr()
            .unwrap()
            .port();
        let a = Driver::bind(SocketAddr::new(first, free), free).await;
        let c = Driver::bind(SocketAddr::new(second, free), free).await;
        if let (Ok(a), Ok(c)) = (a, c) {
            return [(a, first), (c, second)];
        }
    }
    panic!("no UDP port is free on two addresses");
}

fn network(a: Location, c: Location) -> Network {
    let mut network = Network::default();
    network.forwarding_table = [(mac(A), a), (mac(C), c)].into();
    network.neighbours = [(A.into(), mac(A)), (C.into(), mac(C))].into();
    network
}
