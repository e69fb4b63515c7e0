//! Two tunnel endpoints on loopback: an ARP request gets a reply, and a frame is sent over UDP.
#![allow(clippy::print_stdout, reason = "an example prints")]

use std::{error::Error, net::SocketAddr};

use overlay_core::tokio::{Driver, Port};
use overlay_core::wire::{ArpOperation, ArpPacket, EtherType, EthernetFrame, EthernetHeader};
use overlay_core::{Location, MacAddr, Network, PortId, Vni};
use tokio::net::UdpSocket;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let (web, db) = ([10, 0, 1, 3].into(), [10, 0, 1, 4].into());
    let (web_mac, db_mac) = (MacAddr::from_ipv4(web), MacAddr::from_ipv4(db));

    // A free port; real nodes use 4789.
    let first_addr = UdpSocket::bind("127.0.0.1:0").await?.local_addr()?;
    let second_addr = SocketAddr::new([127, 0, 0, 2].into(), first_addr.port());
    let first = Driver::bind(first_addr, first_addr.port()).await?;
    let second = Driver::bind(second_addr, first_addr.port()).await?;

    let mut web_port = first.attach(PortId::new(1)).await?;
    let mut db_port = second.attach(PortId::new(1)).await?;
    let vni = Vni::new(4097)?;
    let network = Network {
        neighbours: [(web.into(), web_mac), (db.into(), db_mac)].into(),
        ..Network::default()
    };
    let forwarding_table = [
        (web_mac, Location::Port(web_port.id())),
        (db_mac, Location::Vtep(second_addr.ip())),
    ]
    .into();
    first
        .set_network(
            vni,
            Network {
                forwarding_table,
                ..network.clone()
            },
        )
        .await?;
    let forwarding_table = [
        (web_mac, Location::Vtep(first_addr.ip())),
        (db_mac, Location::Port(db_port.id())),
    ]
    .into();
    second
        .set_network(
            vni,
            Network {
                forwarding_table,
                ..network
            },
        )
        .await?;

    let request = ArpPacket {
        operation: ArpOperation::Request,
        sender_mac: web_mac,
        sender_ip: web,
        target_mac: MacAddr::ZERO,
        target_ip: db,
    };
    let mut packet = [0; ArpPacket::LEN];
    request.emit(&mut packet);
    send(
        &web_port,
        MacAddr::BROADCAST,
        web_mac,
        EtherType::ARP,
        &packet,
    )
    .await;
    let reply = web_port.receive().await.ok_or("the driver is closed")?;
    let reply = ArpPacket::parse(EthernetFrame::parse(&reply)?.payload)?;
    println!("ARP reply: {} is at {}", reply.sender_ip, reply.sender_mac);

    send(
        &web_port,
        reply.sender_mac,
        web_mac,
        EtherType::IPV4,
        b"a payload",
    )
    .await;
    let received = db_port.receive().await.ok_or("the driver is closed")?;
    let received = EthernetFrame::parse(&received)?;
    println!(
        "{} received {:?}",
        received.header.destination,
        String::from_utf8_lossy(received.payload)
    );
    println!(
        "sent {}, delivered {}",
        first.stats().await?.sent,
        second.stats().await?.delivered
    );
    Ok(())
}

async fn send(
    port: &Port,
    destination: MacAddr,
    source: MacAddr,
    ethertype: EtherType,
    payload: &[u8],
) {
    let mut header = [0; EthernetHeader::LEN];
    EthernetHeader {
        destination,
        source,
        ethertype,
    }
    .emit(&mut header);
    port.send([&header[..], payload].concat()).await;
}
