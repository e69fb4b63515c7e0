//! Runs two tunnel endpoints on loopback, resolves an address with ARP and sends a frame over UDP.
#![allow(clippy::print_stdout, reason = "an example prints")]

use std::{
    error::Error,
    net::{Ipv4Addr, SocketAddr},
};

use overlay_core::tokio::Driver;
use overlay_core::wire::{ArpOperation, ArpPacket, EtherType, EthernetFrame, EthernetHeader};
use overlay_core::{Location, MacAddr, Network, PortId, Vni};
use tokio::net::UdpSocket;

const WEB: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 3);
const DB: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 4);
const WEB_MAC: MacAddr = MacAddr::from_ipv4(WEB);
const DB_MAC: MacAddr = MacAddr::from_ipv4(DB);
const PORT: PortId = PortId::new(1);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    // Pick any free port. Real nodes use 4789.
    let first_addr = UdpSocket::bind("127.0.0.1:0").await?.local_addr()?;
    let second_addr = SocketAddr::new([127, 0, 0, 2].into(), first_addr.port());
    let first = Driver::bind(first_addr, first_addr.port()).await?;
    let second = Driver::bind(second_addr, first_addr.port()).await?;

    // `web` is on the first node, `db` on the second.
    let mut web_port = first.attach(PORT).await?;
    let mut db_port = second.attach(PORT).await?;
    let on_first = network(Location::Port(PORT), Location::Vtep(second_addr.ip()));
    let on_second = network(Location::Vtep(first_addr.ip()), Location::Port(PORT));

    let vni = Vni::new(4097)?;
    first.set_network(vni, on_first).await?;
    second.set_network(vni, on_second).await?;

    // The first node answers the ARP request from its neighbour table.
    web_port.send(arp_request()).await?;
    let reply = web_port.receive().await.ok_or("the driver has stopped")?;
    let reply = ArpPacket::parse(EthernetFrame::parse(&reply)?.payload)?;
    println!("ARP reply: {} is at {}", reply.sender_ip, reply.sender_mac);

    // This frame goes through the tunnel.
    let frame = frame_from_web(reply.sender_mac, EtherType::IPV4, b"a payload");
    web_port.send(frame).await?;
    let received = db_port.receive().await.ok_or("the driver has stopped")?;
    let received = EthernetFrame::parse(&received)?;
    println!(
        "{} received {:?}",
        received.header.destination,
        String::from_utf8_lossy(received.payload)
    );

    let sent = first.stats().await?.sent;
    let delivered = second.stats().await?.delivered;
    println!("sent {sent}, delivered {delivered}");
    Ok(())
}

/// The network on a node that reaches `web` and `db` at these locations.
fn network(web: Location, db: Location) -> Network {
    let mut network = Network::default();
    network.forwarding_table = [(WEB_MAC, web), (DB_MAC, db)].into();
    network.neighbours = [(WEB.into(), WEB_MAC), (DB.into(), DB_MAC)].into();
    network
}

/// `web` asks for the MAC address of `db`.
fn arp_request() -> Vec<u8> {
    let request = ArpPacket {
        operation: ArpOperation::Request,
        sender_mac: WEB_MAC,
        sender_ip: WEB,
        target_mac: MacAddr::ZERO,
        target_ip: DB,
    };

    let mut packet = [0; ArpPacket::LEN];
    request.emit(&mut packet);
    frame_from_web(MacAddr::BROADCAST, EtherType::ARP, &packet)
}

fn frame_from_web(destination: MacAddr, ethertype: EtherType, payload: &[u8]) -> Vec<u8> {
    let header = EthernetHeader {
        destination,
        source: WEB_MAC,
        ethertype,
    };

    let mut bytes = [0; EthernetHeader::LEN];
    header.emit(&mut bytes);
    [&bytes[..], payload].concat()
}
