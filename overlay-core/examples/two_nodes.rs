//! Two nodes in memory: one requests a MAC address and sends a frame to the other one. A datagram
//! from an unknown address is dropped.
#![allow(
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "an example prints, and reads the clock"
)]

use std::{error::Error, net::IpAddr, time::Instant};

use overlay_core::{
    Encapsulation, Location, MacAddr, Network, PortId, Verdict, Vni, Vtep,
    offload::Offload,
    wire::{ArpOperation, ArpPacket, Ecn, EtherType, EthernetHeader},
};

fn main() -> Result<(), Box<dyn Error>> {
    let [first_addr, second_addr, unknown_addr] =
        [[192, 0, 2, 1], [192, 0, 2, 2], [203, 0, 113, 9]].map(IpAddr::from);
    let (web, db) = ([10, 0, 1, 3].into(), [10, 0, 1, 4].into());
    let (web_mac, db_mac) = (MacAddr::from_ipv4(web), MacAddr::from_ipv4(db));
    let port = PortId::new(1);
    let now = Instant::now();
    let vni = Vni::new(4097)?;

    let (mut first, mut second) = (Vtep::new(), Vtep::new());
    let neighbours = [(web.into(), web_mac), (db.into(), db_mac)];
    first.set_network(
        vni,
        Network {
            forwarding_table: [
                (web_mac, Location::Port(port)),
                (db_mac, Location::Vtep(second_addr)),
            ]
            .into(),
            neighbours: neighbours.into(),
            ..Network::default()
        },
    )?;
    second.set_network(
        vni,
        Network {
            forwarding_table: [
                (web_mac, Location::Vtep(first_addr)),
                (db_mac, Location::Port(port)),
            ]
            .into(),
            neighbours: neighbours.into(),
            ..Network::default()
        },
    )?;

    let mut request = [0; EthernetHeader::LEN + ArpPacket::LEN];
    let (header, packet) = request
        .split_first_chunk_mut()
        .ok_or("no room for a header")?;
    EthernetHeader {
        destination: MacAddr::BROADCAST,
        source: web_mac,
        ethertype: EtherType::ARP,
    }
    .emit(header);
    let arp = ArpPacket {
        operation: ArpOperation::Request,
        sender_mac: web_mac,
        sender_ip: web,
        target_mac: MacAddr::ZERO,
        target_ip: db,
    };
    arp.emit(packet.first_chunk_mut().ok_or("no room for a packet")?);
    if let Verdict::Reply(reply) = first.handle_frame(now, port, Offload::NONE, &mut request) {
        println!(
            "ARP request for {db}: reply of {} bytes",
            reply.frame().len()
        );
    }

    let mut frame = vec![0; EthernetHeader::LEN];
    EthernetHeader {
        destination: db_mac,
        source: web_mac,
        ethertype: EtherType::IPV4,
    }
    .emit(frame.first_chunk_mut().ok_or("no room for a header")?);
    frame.extend_from_slice(b"a packet");
    let verdict = first.handle_frame(now, port, Offload::NONE, &mut frame);
    let Verdict::Send { outer, frame } = verdict else {
        return Err("the frame was not sent".into());
    };
    let Encapsulation::Vxlan(header) = outer.encapsulation else {
        return Err("unexpected encryption".into());
    };
    println!(
        "frame for {db_mac}: to {:?}, VNI {}, UDP source port {}",
        outer.vteps, header.vni, outer.source_port
    );

    let mut datagram = [&header.to_bytes()[..], frame].concat();
    let verdict = second.handle_datagram(now, first_addr, Ecn::NotEct, &mut datagram);
    if let Verdict::Deliver { ports, frame } = verdict {
        println!(
            "{second_addr} delivers {} bytes to port {:?}",
            frame.len(),
            ports.collect::<Vec<_>>()
        );
    }
    let verdict = second.handle_datagram(now, unknown_addr, Ecn::NotEct, &mut datagram);
    if let Verdict::Drop(reason) = verdict {
        println!("the same datagram from {unknown_addr} is dropped: {reason}");
    }
    Ok(())
}
