use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use super::{stats::DropReason, table::Tables};
use crate::{
    MacAddr,
    wire::{ArpOperation, ArpPacket, EtherType, EthernetFrame, Fragmentation, Layout, protocol},
};

/// The IP addresses that a port may use as a source.
#[derive(Debug)]
pub(super) struct SourceGuard {
    v4: Box<[Ipv4Addr]>,
    v6: Box<[Ipv6Addr]>,
    /// Whether the port may also use addresses that belong to no endpoint.
    is_router: bool,
    /// Whether the port may only send to known endpoints.
    is_confined: bool,
}

impl SourceGuard {
    pub(super) fn new(allowed: &BTreeSet<IpAddr>, is_router: bool, is_confined: bool) -> Self {
        let mut v4 = BTreeSet::new();
        let mut v6 = BTreeSet::new();
        for addr in allowed {
            match addr.to_canonical() {
                IpAddr::V4(addr) => v4.insert(addr),
                IpAddr::V6(addr) => v6.insert(addr),
            };
        }

        // The sets sort the addresses for the binary search.
        Self {
            v4: v4.into_iter().collect(),
            v6: v6.into_iter().collect(),
            is_router,
            is_confined,
        }
    }

    /// Checks a frame's source IP address. Protocols other than IP and ARP always pass.
    #[inline]
    pub(super) fn check(
        &self,
        tables: &Tables,
        frame: &[u8],
        ethernet: &EthernetFrame<'_>,
    ) -> Result<(), DropReason> {
        if self.is_confined && needs_router(tables, ethernet) {
            return Err(DropReason::UnknownNeighbour);
        }

        match ethernet.header.ethertype {
            EtherType::IPV4 => self.check_ipv4(tables, ethernet.payload),
            EtherType::IPV6 => self.check_ipv6(tables, frame, ethernet),
            EtherType::ARP => self.check_arp(tables, ethernet.payload),
            _ => Ok(()),
        }
    }

    fn check_arp(&self, tables: &Tables, packet: &[u8]) -> Result<(), DropReason> {
        let arp = ArpPacket::parse(packet).map_err(|_| DropReason::Malformed)?;

        // An ARP probe (RFC 5227) has no source address.
        let is_probe = arp.operation == ArpOperation::Request && arp.sender_ip.is_unspecified();
        if is_probe || self.allows_v4(tables, arp.sender_ip) {
            Ok(())
        } else {
            Err(DropReason::SpoofedIp)
        }
    }

    #[inline]
    fn check_ipv4(&self, tables: &Tables, packet: &[u8]) -> Result<(), DropReason> {
        // Only the source address, at offset 12, matters here, so skip the cost of parsing the whole header.
        let source = packet
            .get(12..)
            .and_then(<[u8]>::first_chunk::<4>)
            .ok_or(DropReason::Malformed)?;
        let source = Ipv4Addr::from(*source);

        if self.allows_v4(tables, source) || (source.is_unspecified() && needs_no_source(packet)) {
            Ok(())
        } else {
            Err(DropReason::SpoofedIp)
        }
    }

    #[inline]
    #[expect(
        clippy::indexing_slicing,
        reason = "`Layout::parse` has checked the offsets"
    )]
    fn check_ipv6(
        &self,
        tables: &Tables,
        frame: &[u8],
        ethernet: &EthernetFrame<'_>,
    ) -> Result<(), DropReason> {
        let packet = ethernet.payload;
        let mac = ethernet.header.source;
        let source = packet
            .get(8..)
            .and_then(<[u8]>::first_chunk::<16>)
            .ok_or(DropReason::Malformed)?;
        let source = Ipv6Addr::from(*source);
        let is_allowed = self.allows_v6(tables, source, mac);

        // Fast path: if the next header is TCP or UDP, the packet cannot be neighbour discovery.
        if is_allowed && matches!(packet.get(6), Some(&(protocol::TCP | protocol::UDP))) {
            return Ok(());
        }

        // Neighbour discovery can be hidden behind extension headers.
        let layout = Layout::parse(frame).map_err(|_| DropReason::Malformed)?;
        let is_icmp =
            layout.protocol == protocol::ICMPV6 && layout.fragmentation != Fragmentation::Later;
        let message = if is_icmp {
            &frame[layout.transport..layout.end]
        } else {
            &[]
        };

        // Solicitations and advertisements both carry their target address at offset 8.
        let target = message.get(8..).and_then(<[u8]>::first_chunk::<16>);
        let is_allowed_target =
            target.is_some_and(|target| self.allows_v6(tables, Ipv6Addr::from(*target), mac));

        let passes = match message.first().copied().unwrap_or(0) {
            // Only routers advertise routes (RFC 6105). A redirect can change the MAC address that
            // its receiver has cached for any neighbour, so no port may send one.
            ROUTER_ADVERTISEMENT => is_allowed && self.is_router,
            REDIRECT => false,
            // An advertisement rewrites the receiver's cache entry for its target, so check the target too.
            NEIGHBOUR_ADVERTISEMENT => is_allowed && is_allowed_target,
            // Duplicate address detection uses the unspecified source, so check its target instead.
            NEIGHBOUR_SOLICITATION => is_allowed || (source.is_unspecified() && is_allowed_target),
            // A host may send these before it has an address (RFC 4861 §4.1, RFC 3590).
            ROUTER_SOLICITATION | MLD_REPORT | MLD_DONE | MLD_REPORT_V2 => {
                is_allowed || source.is_unspecified()
            }
            _ => is_allowed,
        };

        if passes {
            Ok(())
        } else {
            Err(DropReason::SpoofedIp)
        }
    }

    fn allows_v4(&self, tables: &Tables, addr: Ipv4Addr) -> bool {
        self.v4.binary_search(&addr).is_ok() || self.may_route_for(tables, addr.into())
    }

    /// The link-local address derived from `mac` is also allowed, since the caller has verified
    /// `mac`.
    fn allows_v6(&self, tables: &Tables, addr: Ipv6Addr, mac: MacAddr) -> bool {
        self.v6.binary_search(&addr).is_ok()
            || addr == mac.link_local()
            || self.may_route_for(tables, addr.into())
    }

    /// Whether this port is a router and `addr` belongs to no endpoint. IPv4-mapped addresses are
    /// excluded, because a dual-stack socket would report them as the IPv4 address they embed.
    fn may_route_for(&self, tables: &Tables, addr: IpAddr) -> bool {
        self.is_router && addr == addr.to_canonical() && tables.neighbour(addr).is_none()
    }
}

/// Whether a unicast frame is addressed to an IP address that belongs to no endpoint.
fn needs_router(tables: &Tables, ethernet: &EthernetFrame<'_>) -> bool {
    let packet = ethernet.payload;
    let destination = match ethernet.header.ethertype {
        EtherType::IPV4 => packet
            .get(16..)
            .and_then(<[u8]>::first_chunk::<4>)
            .map(|octets| IpAddr::from(*octets)),
        EtherType::IPV6 => packet
            .get(24..)
            .and_then(<[u8]>::first_chunk::<16>)
            .map(|octets| IpAddr::from(*octets)),
        _ => None,
    };
    ethernet.header.destination.is_unicast()
        && destination.is_some_and(|addr| tables.neighbour(addr).is_none())
}

/// Whether an IPv4 packet is valid without a source address: DHCP requests, and IGMP reports (RFC
/// 3376 §4.2.13).
fn needs_no_source(packet: &[u8]) -> bool {
    let [first, _, _, _, _, _, f0, f1, _, next, ..] = packet else {
        return false;
    };
    let transport = packet.get(usize::from(first & 0x0f) * 4..);

    // The mask covers the More Fragments flag and the fragment offset.
    let is_fragment = u16::from_be_bytes([*f0, *f1]) & 0x3fff != 0;

    match *next {
        protocol::IGMP => true,
        protocol::UDP => !is_fragment && transport.is_some_and(|udp| udp.starts_with(&DHCP_PORTS)),
        _ => false,
    }
}

const MLD_REPORT: u8 = 131;
const MLD_DONE: u8 = 132;
const ROUTER_SOLICITATION: u8 = 133;
const ROUTER_ADVERTISEMENT: u8 = 134;
const NEIGHBOUR_SOLICITATION: u8 = 135;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
const REDIRECT: u8 = 137;
const MLD_REPORT_V2: u8 = 143;
/// Client port 68, server port 67.
const DHCP_PORTS: [u8; 4] = [0, 68, 0, 67];
