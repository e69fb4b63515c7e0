//! Detects a second owner of an IPv4 address with an ARP probe ([RFC 5227 §2.1]).
//!
//! [RFC 5227 §2.1]: https://www.rfc-editor.org/rfc/rfc5227#section-2.1

use std::{
    io,
    net::Ipv4Addr,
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
use overlay_core::MacAddr;

use crate::socket_option::{FilterInstruction, attach_filter};

/// The MAC address of another machine that claims `addr` on the link of `device`. Blocks for 200 ms.
///
/// # Errors
/// The device is not an Ethernet interface, or the process lacks `CAP_NET_RAW`.
pub fn other_owner(device: &str, addr: Ipv4Addr) -> io::Result<Option<MacAddr>> {
    let links: Vec<_> = getifaddrs()?
        .filter_map(|entry| Some((*entry.address?.as_link_addr()?, entry.interface_name)))
        .collect();
    let found = links
        .iter()
        .find(|(link, name)| name == device && link.hatype() == nix::libc::ARPHRD_ETHER);
    let (link, _) = found.ok_or(io::ErrorKind::NotFound)?;
    let mac = link.addr().ok_or(io::ErrorKind::NotFound)?;

    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let fd = socket(
        AddressFamily::Packet,
        SockType::Raw,
        flags,
        SockProtocol::EthAll,
    )?;
    attach_filter(fd.as_fd(), &arp_filter(addr))?;
    bind(fd.as_raw_fd(), link)?;

    send(fd.as_raw_fd(), &probe(mac, addr), MsgFlags::empty())?;
    thread::sleep(Duration::from_millis(200));

    for _ in 0..MAX_FRAMES {
        let mut frame = [0; 32];
        if recv(fd.as_raw_fd(), &mut frame, MsgFlags::empty()).is_err() {
            break;
        }

        // The frame is cut off after the sender's MAC and IP addresses.
        let [.., a, b, c, d, e, f, _, _, _, _] = frame;
        let owner = [a, b, c, d, e, f];

        // Frames that arrived before the filter was attached can be anything, so check again.
        let is_claim =
            frame.get(12..20) == Some(&ARP_PREFIX[..]) && frame.ends_with(&addr.octets());

        // This host's other interfaces on the same link reply too, which is not a conflict.
        if is_claim && links.iter().all(|link| link.0.addr() != Some(owner)) {
            return Ok(Some(owner.into()));
        }
    }
    Ok(None)
}

/// A classic BPF program that accepts only ARP packets whose sender has the address `addr`.
fn arp_filter(addr: Ipv4Addr) -> [FilterInstruction; 6] {
    let program = [
        (0x28, 0, 12),             // load the EtherType
        (0x15, 3, 0x0806),         // unless it is ARP, jump to the last instruction
        (0x20, 0, 28),             // load the sender's IP address
        (0x15, 1, addr.to_bits()), // unless it is `addr`, jump to the last instruction
        (0x06, 0, 64),             // accept the first 64 bytes
        (0x06, 0, 0),              // drop
    ];
    program.map(|(code, if_false, operand)| FilterInstruction {
        code,
        if_true: 0,
        if_false,
        operand,
    })
}

/// An ARP request for `addr`. Its sender's IP address is zero, so that it changes no ARP table.
fn probe(mac: [u8; 6], addr: Ipv4Addr) -> Vec<u8> {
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

/// The EtherType of ARP, followed by the types and lengths of Ethernet and IPv4 addresses.
const ARP_PREFIX: [u8; 8] = [0x08, 0x06, 0, 1, 0x08, 0, 6, 4];
const MAX_FRAMES: usize = 256;
