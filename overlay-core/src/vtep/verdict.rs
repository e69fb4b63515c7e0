use std::net::IpAddr;

use super::{network::PortId, reply::Reply, stats::DropReason};
use crate::{
    Vni,
    wire::{Ecn, VxlanHeader},
};

/// What to do with one frame. It borrows the tables and the frame; nothing is copied.
#[derive(Clone, Debug)]
#[must_use]
pub enum Verdict<'a> {
    /// Deliver the frame to ports of this node.
    Deliver {
        /// At least one.
        ports: Ports<'a>,
        /// The inner frame.
        frame: &'a [u8],
    },
    /// Send the frame through the tunnel.
    Send {
        /// How to encapsulate the frame, and where to send it.
        outer: OuterHeaders<'a>,
        /// The inner frame.
        frame: &'a [u8],
    },
    /// Deliver the frame and send it through the tunnel: a broadcast or multicast frame, or one for
    /// an unknown MAC address.
    Flood {
        /// Without the port that sent the frame; may be empty.
        ports: Ports<'a>,
        /// How to encapsulate the frame, and where to send it; `vteps` may be empty.
        outer: OuterHeaders<'a>,
        /// The inner frame.
        frame: &'a [u8],
    },
    /// Deliver this frame to the port that sent the request.
    Reply(Reply<'a>),
    /// Drop the frame. It is already counted.
    Drop(DropReason),
}

/// The outer headers of a frame that goes through the tunnel, as one datagram for each VTEP.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct OuterHeaders<'a> {
    /// What stands between the UDP header and the frame.
    pub encapsulation: Encapsulation,
    /// UDP source port. All packets of an inner flow have the same, so that routers and network
    /// cards can balance by it.
    pub source_port: u16,
    /// The ECN field of the outer IP header ([RFC 6040]).
    ///
    /// [RFC 6040]: https://www.rfc-editor.org/rfc/rfc6040
    pub ecn: Ecn,
    /// The receivers; their UDP port is [`VXLAN_PORT`](crate::VXLAN_PORT).
    pub vteps: &'a [IpAddr],
}

/// How a frame is encapsulated.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Encapsulation {
    /// VXLAN: this header, then the frame.
    Vxlan(VxlanHeader),
    /// Encrypted with the key of this network (`seal::Seal`). The frame must not leave the node as
    /// plain text.
    Encrypted(Vni),
}

/// Ports of one network.
#[derive(Clone, Debug)]
pub struct Ports<'a> {
    ports: std::slice::Iter<'a, PortId>,
    except: Option<PortId>,
}

impl Encapsulation {
    pub(super) const fn new(vni: Vni, encrypted: bool) -> Self {
        if encrypted {
            Self::Encrypted(vni)
        } else {
            Self::Vxlan(VxlanHeader { vni })
        }
    }
}

impl<'a> Ports<'a> {
    pub(super) fn one(port: &'a PortId) -> Self {
        Self {
            ports: std::slice::from_ref(port).iter(),
            except: None,
        }
    }

    pub(super) fn all(ports: &'a [PortId], except: Option<PortId>) -> Self {
        Self {
            ports: ports.iter(),
            except,
        }
    }
}

impl Iterator for Ports<'_> {
    type Item = PortId;

    fn next(&mut self) -> Option<PortId> {
        let except = self.except;
        self.ports.find(|port| Some(**port) != except).copied()
    }
}
