//! Detects a second owner of an address, with an ARP probe ([RFC 5227 §2.1]) or a neighbour
//! solicitation ([RFC 4861 §4.3]). Neither changes where other machines send that address's packets.
//!
//! [RFC 5227 §2.1]: https://www.rfc-editor.org/rfc/rfc5227#section-2.1
//! [RFC 4861 §4.3]: https://www.rfc-editor.org/rfc/rfc4861#section-4.3

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    os::fd::{AsFd as _, AsRawFd as _},
    thread,
    time::Duration,
};

use nix::{
    ifaddrs::getifaddrs,
    sys::socket::{
        AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, bind, recv, send, socket,
    },
};
use overlay_core::{MacAddr, wire::Checksum};

use crate::{
    link::{Netlink, Route},
    socket_option::{FilterInstruction, attach_filter},
};

/// The MAC address of another machine that claims `addr` on the link of `device`. Blocks for 200 ms.
/// The host's routers do not count, because one with proxy ARP answers for every address.
///
/// # Errors
/// The device is not an Ethernet interface, or the process lacks `CAP_NET_RAW`.
pub fn other_owner(device: &str, addr: IpAddr) -> io::Result<Option<MacAddr>> {
    let links: Vec<_> = getifaddrs()?
        .filter_map(|entry| Some((*entry.address?.as_link_addr()?, entry.interface_name)))
        .collect();
    let found = links
        .iter()
        .find(|(link, name)| name == device && link.hatype() == nix::libc::ARPHRD_ETHER);
    let (link, _) = found.ok_or(io::ErrorKind::NotFound)?;
    let mac = link.addr().ok_or(io::ErrorKind::NotFound)?;

    // A claim is an ARP packet with this sender, or a neighbour advertisement with this target.
    let (probe, claim): (_, Vec<(u8, u8)>) = match addr {
        IpAddr::V4(addr) => {
            let claim = (12..).zip(ARP_PREFIX).chain((28..).zip(addr.octets()));
            (arp_probe(mac, addr), claim.collect())
        }
        IpAddr::V6(addr) => {
            let claim = (62..).zip(addr.octets()).chain(ADVERTISEMENT);
            (solicitation(mac, addr), claim.collect())
        }
    };

    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let fd = socket(
        AddressFamily::Packet,
        SockType::Raw,
        flags,
        SockProtocol::EthAll,
    )?;
    attach_filter(fd.as_fd(), &filter(&claim))?;
    bind(fd.as_raw_fd(), link)?;

    // Discard what arrived before the socket had its filter and its device.
    let mut frame = [0; 12];
    let mut senders = std::iter::from_fn(|| {
        recv(fd.as_raw_fd(), &mut frame, MsgFlags::empty()).ok()?;
        frame.last_chunk::<6>().copied()
    });
    if senders.nth(MAX_FRAMES).is_some() {
        return Err(io::ErrorKind::ResourceBusy.into());
    }

    send(fd.as_raw_fd(), &probe, MsgFlags::empty())?;
    thread::sleep(Duration::from_millis(200));

    // This host's other interfaces on the same link reply too, which is not a conflict.
    let routers = std::cell::LazyCell::new(|| routers().unwrap_or_default());
    Ok(senders
        .take(MAX_FRAMES)
        .filter(|sender| links.iter().all(|link| link.0.addr() != Some(*sender)))
        .map(MacAddr::from)
        .find(|sender| !routers.contains(sender)))
}

fn routers() -> Option<Vec<MacAddr>> {
    let netlink = Netlink::open().ok()?;
    let mut routers = BTreeSet::new();
    let listed = netlink.for_each_route(|entry| {
        if entry.route.table == Route::MAIN {
            let next_hops = entry.next_hops.iter();
            routers.extend(next_hops.filter_map(|next_hop| Some((next_hop.link, next_hop.via?))));
        }
    });
    listed.ok()?;

    let mut macs = Vec::new();
    for interface in netlink.interfaces().ok()? {
        for (_, ip) in routers.iter().filter(|(link, _)| *link == interface.index) {
            macs.extend(netlink.neighbour_mac(&interface.name, *ip).ok().flatten());
        }
    }
    Some(macs)
}

/// A classic BPF program that accepts only frames that have these bytes at these offsets.
fn filter(bytes: &[(u8, u8)]) -> Vec<FilterInstruction> {
    let checks = bytes.iter().flat_map(|&(offset, value)| {
        [
            (0x30, 0, offset), // load a byte
            (0x15, 1, value),  // if it has this value, skip an instruction
            (0x06, 0, 0),      // drop
        ]
    });
    checks
        .chain([(0x06, 0, 64)]) // accept the first 64 bytes
        .map(|(code, if_true, operand)| FilterInstruction {
            code,
            if_true,
            if_false: 0,
            operand: operand.into(),
        })
        .collect()
}

/// An ARP request for `addr`. Its sender's IP address is zero, so that it changes no ARP table.
fn arp_probe(mac: [u8; 6], addr: Ipv4Addr) -> Vec<u8> {
    let fields: [&[u8]; 7] = [
        &[0xff; 6],     // destination: broadcast
        &mac,           // source
        &ARP_PREFIX,    // EtherType and address formats
        &[0, 1],        // operation: request
        &mac,           // sender's MAC address
        &[0; 10],       // sender's IP address and target's MAC address
        &addr.octets(), // target's IP address
    ];
    fields.concat()
}

/// A neighbour solicitation for `addr`. It has a link-local source, because the answer to an
/// unspecified one goes to all nodes and would redirect them to the other machine.
fn solicitation(mac: [u8; 6], addr: Ipv6Addr) -> Vec<u8> {
    let [.., a, b, c] = addr.octets();
    let from = MacAddr::from(mac).link_local();
    let to = [0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, a, b, c];

    let body = [&[0; 4][..], &addr.octets(), &[1, 1], &mac].concat();
    let checksum = Checksum::new()
        .add_pseudo_header(from.into(), to.into(), 58, 32)
        .add_bytes(&[135, 0])
        .add_bytes(&body)
        .finish();

    let fields: [&[u8]; 9] = [
        &[0x33, 0x33, 0xff, a, b, c], // destination: the solicited-node group
        &mac,                         // source
        &[0x86, 0xdd],                // EtherType
        &[0x60, 0, 0, 0, 0, 32, 58, 255], // version, length, ICMPv6 and hop limit
        &from.octets(),               // source address
        &to,                          // destination address
        &[135, 0],                    // type and code
        &checksum.to_be_bytes(),      // checksum
        &body,                        // target, and the option with our MAC address
    ];
    fields.concat()
}

/// The EtherType of ARP, followed by the types and lengths of Ethernet and IPv4 addresses.
const ARP_PREFIX: [u8; 8] = [0x08, 0x06, 0, 1, 0x08, 0, 6, 4];
/// The offsets and values of the EtherType, the next header and the ICMPv6 type.
const ADVERTISEMENT: [(u8, u8); 4] = [(12, 0x86), (13, 0xdd), (20, 58), (54, 136)];
const MAX_FRAMES: usize = 1024;
