//! Connects two nodes in memory. One resolves a MAC address and sends a frame to the other, which
//! also drops a datagram from an unknown sender.
#![allow(
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "an example prints, and reads the clock"
)]

use std::{
    error::Error,
    net::{IpAddr, Ipv4Addr},
    time::Instant,
};

use overlay_core::{
    Encapsulation, Location, MacAddr, Network, PortId, Verdict, Vni, Vtep,
    offload::Offload,
    wire::{ArpOperation, ArpPacket, Ecn, EtherType, EthernetHeader},
};

const FIRST_NODE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
const SECOND_NODE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2));
const WEB: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 3);
const DB: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 4);
const WEB_MAC: MacAddr = MacAddr::from_ipv4(WEB);
const DB_MAC: MacAddr = MacAddr::from_ipv4(DB);
const PORT: PortId = PortId::new(1);

fn main() -> Result<(), Box<dyn Error>> {
    // `web` is on the first node, `db` on the second.
    let mut first = vtep(Location::Port(PORT), Location::Vtep(SECOND_NODE))?;
    let mut second = vtep(Location::Vtep(FIRST_NODE), Location::Port(PORT))?;
    let now = Instant::now();

    // The local VTEP answers an ARP request from its neighbour table, so no broadcast is sent.
    let mut request = arp_request();
    if let Verdict::Reply(reply) = first.handle_frame(now, PORT, Offload::NONE, &mut request) {
        println!(
            "ARP request for {DB}: reply of {} bytes",
            reply.frame().len()
        );
    }

    // The forwarding table (FDB) determines which node the frame is sent to.
    let mut frame = frame_from_web(DB_MAC, EtherType::IPV4, b"a packet");
    let verdict = first.handle_frame(now, PORT, Offload::NONE, &mut frame);
    let Verdict::Send { outer, frame } = verdict else {
        return Err("the frame was not sent".into());
    };
    let Encapsulation::Vxlan(header) = outer.encapsulation else {
        return Err("unexpected encryption".into());
    };
    println!(
        "frame for {DB_MAC}: to {:?}, VNI {}, UDP source port {}",
        outer.vteps, header.vni, outer.source_port
    );

    // A real application would send these bytes over UDP.
    let mut datagram = [&header.to_bytes()[..], frame].concat();
    let verdict = second.handle_datagram(now, FIRST_NODE, Ecn::NotEct, &mut datagram);
    if let Verdict::Deliver { ports, frame } = verdict {
        let ports: Vec<PortId> = ports.collect();
        println!(
            "{SECOND_NODE} delivers {} bytes to port {ports:?}",
            frame.len()
        );
    }

    // Only VTEPs that belong to the network may send into it.
    let stranger = IpAddr::from([203, 0, 113, 9]);
    let verdict = second.handle_datagram(now, stranger, Ecn::NotEct, &mut datagram);
    if let Verdict::Drop(reason) = verdict {
        println!("the same datagram from {stranger} is dropped: {reason}");
    }

    Ok(())
}

/// The VTEP of a node that reaches `web` and `db` at these locations.
fn vtep(web: Location, db: Location) -> Result<Vtep, Box<dyn Error>> {
    let mut network = Network::default();
    network.forwarding_table = [(WEB_MAC, web), (DB_MAC, db)].into();
    network.neighbours = [(WEB.into(), WEB_MAC), (DB.into(), DB_MAC)].into();

    let mut vtep = Vtep::new();
    vtep.set_network(Vni::new(4097)?, network)?;
    Ok(vtep)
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
