//! The rule that answers [presence probes](crate::health::presence) with an ICMP error.

use std::net::IpAddr;

use nix::errno::Errno;
use overlay_linux::nft::{Field, Reject, Rule, Statement};

use crate::{
    HostId, MacAddr,
    kernel::{peer_tags::fnv1a, udp_port::to_udp_port},
    model::{ip_fields::IpFields, topology::Topology},
};

/// Matches all probes. They are too short to hold a frame, so anyone may send them.
pub(crate) fn probes(topology: &Topology) -> Rule {
    let flagged = Rule::new().when(Field::VxlanFlags, FLAGS);

    // The length in the UDP header would not do. It can be a lie that segmentation corrects later.
    let ip_header_len = if topology.underlay.addr.is_ipv4() {
        20
    } else {
        40
    };
    to_udp_port(flagged, topology.vxlan_port).when(Field::Length, ip_header_len + UDP_LEN)
}

/// Answers the probes that carry the digest of this host's id.
pub(crate) fn rule(topology: &Topology) -> Rule {
    let addr = topology.underlay.addr;
    let reject = Reject::Unreachable(Answer::of(addr).code);

    probes(topology)
        .when(Field::VxlanEtherDestination, digest(&topology.host))
        .when(IpFields::of(addr).destination, addr)
        .then(Statement::Reject(reject))
}

/// An ICMP "destination unreachable" code that closed ports, routers and firewalls do not send, and
/// the errno that it produces on the prober's socket.
pub(crate) struct Answer {
    code: u8,
    pub(crate) errno: Errno,
}

impl Answer {
    pub(crate) const fn of(addr: IpAddr) -> Self {
        match addr {
            // "Source host isolated" (RFC 1122).
            IpAddr::V4(_) => Self {
                code: 8,
                errno: Errno::ENONET,
            },
            // "Error in source routing header" (RFC 6554).
            IpAddr::V6(_) => Self {
                code: 7,
                errno: Errno::EPROTO,
            },
        }
    }
}

/// Hashes a host id to 48 bits.
pub(crate) fn digest(host: &HostId) -> MacAddr {
    let [_, _, octets @ ..] = fnv1a(host.as_str().as_bytes()).to_be_bytes();
    MacAddr::new(octets)
}

/// A reserved VXLAN flag, so that VXLAN devices drop the probe. Path MTU probes use a different one.
pub(crate) const FLAGS: u8 = 0x02;
/// The headers of UDP and VXLAN, and the digest.
const UDP_LEN: u32 = 8 + 8 + 6;
