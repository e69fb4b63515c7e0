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
        /// The receiving ports; never empty.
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
        /// The local ports other than the sender; may be empty.
        ports: Ports<'a>,
        /// How to encapsulate the frame, and where to send it; `vteps` may be empty.
        outer: OuterHeaders<'a>,
        /// The inner frame.
        frame: &'a [u8],
    },
    /// Deliver this frame to the port that sent the request.
    Reply(Reply<'a>),
    /// Drop the frame. The drop has already been counted.
    Drop(DropReason),
}

/// How to encapsulate a frame. Send one datagram to each of `vteps`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct OuterHeaders<'a> {
    /// The header that goes between UDP and the inner frame.
    pub encapsulation: Encapsulation,
    /// The UDP source port. It is constant for each inner flow, so that routers and NICs can spread
    /// flows across paths and queues without reordering them.
    pub source_port: u16,
    /// The ECN field of the outer IP header ([RFC 6040]).
    ///
    /// [RFC 6040]: https://www.rfc-editor.org/rfc/rfc6040
    pub ecn: Ecn,
    /// The destinations, which listen on [`VXLAN_PORT`](crate::VXLAN_PORT).
    pub vteps: &'a [IpAddr],
}

/// How a frame is encapsulated.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Encapsulation {
    /// Plain VXLAN: prepend this header to the frame.
    Vxlan(VxlanHeader),
    /// Encrypt the frame with this network's key using `seal::Seal`. It must never leave the node
    /// in plaintext.
    Encrypted(Vni),
}

/// An iterator over the local ports that should receive a frame.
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
