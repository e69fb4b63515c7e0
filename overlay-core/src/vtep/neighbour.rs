//! Answers ARP requests and IPv6 neighbour solicitations from the configured neighbour table.

use std::net::IpAddr;

use super::{
    network::{Location, PortId},
    reply::ReplyBuffer,
    stats::DropReason,
    table::Tables,
};
use crate::{
    MacAddr,
    offload::Offload,
    wire::{
        ArpOperation, ArpPacket, EtherType, EthernetFrame, Ipv6Packet, NdpError,
        NeighbourSolicitation, protocol,
    },
};

/// Writes the reply to an ARP request or neighbour solicitation into `buffer`. Returns `false` if
/// the frame is neither, or if the request should be flooded instead.
#[inline]
pub(super) fn reply(
    tables: &Tables,
    buffer: &mut ReplyBuffer,
    offload: Offload,
    ethernet: &EthernetFrame<'_>,
) -> Result<bool, DropReason> {
    match ethernet.header.ethertype {
        EtherType::ARP => reply_to_arp(tables, buffer, ethernet),
        EtherType::IPV6 if ethernet.payload.get(6) == Some(&protocol::ICMPV6) => {
            reply_to_solicitation(tables, buffer, offload, ethernet)
        }
        _ => Ok(false),
    }
}

/// Finds the port whose address a multicast frame from another VTEP asks for.
pub(super) fn requested_port<'t>(
    tables: &'t Tables,
    ethernet: &EthernetFrame<'_>,
) -> Result<&'t PortId, DropReason> {
    let target = requested_addr(ethernet).ok_or(DropReason::Multicast)?;
    let mac = tables
        .neighbour(target)
        .ok_or(DropReason::UnknownNeighbour)?;
    match tables.configured(mac) {
        Some(Location::Port(port)) => Ok(port),
        Some(Location::Vtep(_)) | None => Err(DropReason::Multicast),
    }
}

/// The target of an ARP request or neighbour solicitation.
fn requested_addr(ethernet: &EthernetFrame<'_>) -> Option<IpAddr> {
    match ethernet.header.ethertype {
        EtherType::ARP => {
            let arp = ArpPacket::parse(ethernet.payload).ok()?;
            (arp.operation == ArpOperation::Request).then_some(arp.target_ip.into())
        }
        EtherType::IPV6 => {
            let packet = Ipv6Packet::parse(ethernet.payload).ok()?;
            Some(NeighbourSolicitation::parse(&packet).ok()?.target.into())
        }
        _ => None,
    }
}

fn reply_to_arp(
    tables: &Tables,
    buffer: &mut ReplyBuffer,
    ethernet: &EthernetFrame<'_>,
) -> Result<bool, DropReason> {
    let sender = ethernet.header.source;
    let request = ArpPacket::parse(ethernet.payload).map_err(|_| DropReason::Malformed)?;
    if request.sender_mac != sender {
        return Err(DropReason::SpoofedMac);
    }
    if request.operation == ArpOperation::Reply {
        return Ok(false);
    }

    let Some(mac) = find(tables, request.target_ip.into(), sender)? else {
        return Ok(false);
    };
    buffer.write_arp(&request.reply(mac));
    Ok(true)
}

fn reply_to_solicitation(
    tables: &Tables,
    buffer: &mut ReplyBuffer,
    offload: Offload,
    ethernet: &EthernetFrame<'_>,
) -> Result<bool, DropReason> {
    let Ok(packet) = Ipv6Packet::parse(ethernet.payload) else {
        return Ok(false);
    };

    // With checksum offload the field is not filled in yet, so it cannot be verified.
    let parsed = if offload.checksum.is_some() {
        NeighbourSolicitation::parse_without_checksum(&packet)
    } else {
        NeighbourSolicitation::parse(&packet)
    };
    let solicitation = match parsed {
        Ok(solicitation) => solicitation,
        Err(NdpError::OtherMessage) => return Ok(false),
        Err(_) => return Err(DropReason::Malformed),
    };

    let sender = ethernet.header.source;
    let Some(mac) = find(tables, solicitation.target.into(), sender)? else {
        return Ok(false);
    };
    buffer.write_advertisement(&solicitation.reply(mac), sender);
    Ok(true)
}

/// Resolves an IP address. Returns `None` if it is unknown and the request should be flooded.
fn find(tables: &Tables, addr: IpAddr, sender: MacAddr) -> Result<Option<MacAddr>, DropReason> {
    match tables.neighbour(addr) {
        None if tables.floods_unknown() => Ok(None),
        None => Err(DropReason::UnknownNeighbour),
        // Duplicate address detection: a reply would tell the sender that its address is taken.
        Some(mac) if mac == sender => Err(DropReason::OwnAddress),
        Some(mac) => Ok(Some(mac)),
    }
}
