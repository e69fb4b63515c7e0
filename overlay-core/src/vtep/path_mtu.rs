//! Enforces a network's MTU with ICMP errors and TCP MSS clamping.

use std::{
    net::{Ipv4Addr, Ipv6Addr},
    time::{Duration, Instant},
};

use super::{reply::ReplyBuffer, stats::DropReason};
use crate::{
    offload::Offload,
    rewrite,
    wire::{
        EtherType, EthernetFrame, EthernetHeader, FragmentationNeeded, Ipv4Packet, Ipv6Header,
        Ipv6Packet, Layout, PacketTooBig, TcpFlags, protocol,
    },
};

/// Rate-limits ICMP errors per port to a burst of 10, then 10 per second, as suggested by
/// [RFC 4443 §2.4](https://www.rfc-editor.org/rfc/rfc4443#section-2.4) (f).
#[derive(Debug, Default)]
pub(super) struct ErrorLimit {
    /// When a complete burst is allowed again.
    full_at: Option<Instant>,
}

impl ErrorLimit {
    /// Whether one more error may be sent now.
    fn allow(&mut self, now: Instant) -> bool {
        // Each error moves `full_at` one interval into the future, as in a token bucket.
        let full_at = self.full_at.map_or(now, |full_at| full_at.max(now));
        if full_at.duration_since(now) > ERROR_INTERVAL * (ERROR_BURST - 1) {
            return false;
        }

        self.full_at = Some(full_at + ERROR_INTERVAL);
        true
    }
}

/// Whether an IP packet, or a packet of a super-frame, is larger than `mtu`.
#[inline]
pub(super) fn is_exceeded(mtu: u16, offload: Offload, frame: &[u8]) -> Result<bool, DropReason> {
    let len = frame.len().saturating_sub(EthernetHeader::LEN);
    if len <= usize::from(mtu) {
        return Ok(false);
    }
    let Some(segmentation) = offload.segmentation else {
        return Ok(true);
    };

    // A super-frame may be larger than the MTU as long as each of its segments fits.
    let layout = Layout::parse(frame).map_err(|_| DropReason::Malformed)?;
    let headers_len = layout.payload - EthernetHeader::LEN;
    let segment_len = (headers_len + usize::from(segmentation.size)).min(len);
    Ok(segment_len > usize::from(mtu))
}

/// Writes the ICMP error for the sender of a packet that is too big.
///
/// There is no router on the path whose address we could use, so the error appears to come from the
/// packet's destination, an address the sender already expects traffic from.
pub(super) fn write_error(
    buffer: &mut ReplyBuffer,
    limit: &mut ErrorLimit,
    now: Instant,
    mtu: u16,
    frame: &[u8],
) -> Result<(), DropReason> {
    let ethernet = EthernetFrame::parse(frame).map_err(|_| DropReason::Malformed)?;
    match ethernet.header.ethertype {
        EtherType::IPV4 => {
            let packet = Ipv4Packet::parse(ethernet.payload).map_err(|_| DropReason::Malformed)?;
            if !permits_error_v4(&packet) || !limit.allow(now) {
                return Err(DropReason::TooBig);
            }

            let message = FragmentationNeeded {
                source: packet.header.destination,
                destination: packet.header.source,
                mtu,
            };
            buffer.write_fragmentation_needed(&message, &ethernet);
        }
        EtherType::IPV6 => {
            let packet = Ipv6Packet::parse(ethernet.payload).map_err(|_| DropReason::Malformed)?;
            let layout = Layout::parse(frame).map_err(|_| DropReason::Malformed)?;
            let icmp_type = match layout.protocol {
                protocol::ICMPV6 => frame.get(layout.transport).copied(),
                _ => None,
            };
            if !permits_error_v6(&packet, icmp_type) || !limit.allow(now) {
                return Err(DropReason::TooBig);
            }

            let message = PacketTooBig {
                source: packet.header.destination,
                destination: packet.header.source,
                mtu: mtu.into(),
            };
            buffer.write_packet_too_big(&message, &ethernet);
        }
        _ => return Err(DropReason::TooBig),
    }
    Ok(())
}

/// Lowers the maximum segment size in a `SYN` to what fits into `mtu`. Returns whether it was too
/// large.
#[inline]
pub(super) fn clamp_mss(mtu: u16, offload: Offload, frame: &mut [u8]) -> bool {
    match syn_headers_len(frame) {
        Some(headers) => rewrite::clamp_mss(frame, mtu.saturating_sub(headers), offload),
        None => false,
    }
}

/// Like [`clamp_mss`], for a frame from another node. Its checksum may still be partial if the
/// remote kernel offloaded it and the frame never crossed a physical NIC.
#[inline]
pub(super) fn clamp_received_mss(mtu: u16, frame: &mut [u8]) -> bool {
    match syn_headers_len(frame) {
        Some(headers) => {
            let offload = Offload::detect(frame, mtu);
            rewrite::clamp_mss(frame, mtu.saturating_sub(headers), offload)
        }
        None => false,
    }
}

/// If the frame looks like a `SYN`, returns the minimum length of its IP and TCP headers. This runs
/// for every frame, so it peeks at a few bytes instead of parsing the headers.
#[inline]
fn syn_headers_len(frame: &[u8]) -> Option<u16> {
    let (ethernet, packet) = frame.split_first_chunk::<{ EthernetHeader::LEN }>()?;
    let [.., t0, t1] = *ethernet;

    // The flags are byte 13 of the TCP header.
    let (flags, headers_len) = match EtherType::from_be_bytes([t0, t1]) {
        EtherType::IPV4 if packet.get(9) == Some(&protocol::TCP) => {
            let ip_header_len = usize::from(packet.first()? & 0x0f) * 4;
            (packet.get(ip_header_len + 13)?, MIN_HEADERS_V4)
        }
        EtherType::IPV6 if packet.get(6) == Some(&protocol::TCP) => {
            (packet.get(Ipv6Header::LEN + 13)?, MIN_HEADERS_V6)
        }
        _ => return None,
    };

    TcpFlags::new(*flags)
        .contains(TcpFlags::SYN)
        .then_some(headers_len)
}

/// Whether we may send an ICMP error about this packet.
/// [RFC 1122 §3.2.2](https://www.rfc-editor.org/rfc/rfc1122#section-3.2.2) forbids that for ICMP
/// errors, non-initial fragments and addresses that do not identify a single host. "Fragmentation
/// needed" also only applies when Don't Fragment is set.
fn permits_error_v4(packet: &Ipv4Packet<'_>) -> bool {
    let header = packet.header;
    let is_icmp_error = header.protocol == protocol::ICMP
        && packet
            .payload
            .first()
            .is_none_or(|icmp_type| ICMP_ERRORS.contains(icmp_type));

    header.dont_fragment
        && header.fragment_offset == 0
        && !is_icmp_error
        && is_host_v4(header.source)
        && is_host_v4(header.destination)
}

/// Whether [RFC 4443 §2.4](https://www.rfc-editor.org/rfc/rfc4443#section-2.4) (e) allows an ICMPv6
/// error about this packet.
fn permits_error_v6(packet: &Ipv6Packet<'_>, icmp_type: Option<u8>) -> bool {
    // ICMPv6 types below 128 are errors, and the others are informational.
    let is_icmp_error = icmp_type.is_some_and(|icmp_type| icmp_type < 128);
    !is_icmp_error && is_host_v6(packet.header.source) && is_host_v6(packet.header.destination)
}

const fn is_host_v4(addr: Ipv4Addr) -> bool {
    !(addr.is_unspecified() || addr.is_multicast() || addr.is_broadcast() || addr.is_loopback())
}

const fn is_host_v6(addr: Ipv6Addr) -> bool {
    !(addr.is_unspecified() || addr.is_multicast() || addr.is_loopback())
}

/// Unreachable, source quench, redirect, time exceeded, parameter problem.
const ICMP_ERRORS: [u8; 5] = [3, 4, 5, 11, 12];
const ERROR_BURST: u32 = 10;
const ERROR_INTERVAL: Duration = Duration::from_millis(100);
/// IP and TCP headers without options, as in RFC 9293 §3.7.1.
const MIN_HEADERS_V4: u16 = 40;
const MIN_HEADERS_V6: u16 = 60;
