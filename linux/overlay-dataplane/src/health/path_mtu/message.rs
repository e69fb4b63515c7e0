//! The wire format of probes and acks. Both are UDP datagrams sent to the VXLAN port.
//!
//! ```text
//!  0                   1                   2                   3
//!  0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1
//! +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
//! |  Flags (0x01) |     Kind      |         Interface MTU         |
//! +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
//! |                     0, where VXLAN has its VNI                |
//! +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
//! |             Size              |             Limit             |
//! +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
//! |                             Nonce                             |
//! |                                                               |
//! +-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
//! |                     Padding of a probe …
//! ```
//!
//! VXLAN's I flag is clear, so no VNI has to be reserved and no VTEP mistakes a probe for a frame.

use std::net::IpAddr;

use crate::kernel::probe_rules::PATH_MTU_FLAGS;

/// A probe or its ack.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Message {
    pub(crate) kind: Kind,
    /// The length of the probe with its IP header.
    pub(crate) size: u16,
    /// The smallest MTU that the sender has measured itself.
    pub(super) limit: u16,
    /// The MTU of the sender's interface.
    pub(super) interface_mtu: u16,
    /// Random for each search, so that an off-path attacker cannot forge acks.
    pub(crate) nonce: u64,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Kind {
    Probe,
    Ack,
    /// The ack of a [twin probe](crate::health::twin_probes), from a host that sees checksum errors.
    Warning,
}

impl Message {
    /// Returns `None` for other payloads, and for a probe whose length differs from its stated size.
    pub(crate) fn parse(payload: &[u8], from: IpAddr) -> Option<Self> {
        let [
            PATH_MTU_FLAGS,
            kind,
            m0,
            m1,
            _,
            _,
            _,
            _,
            s0,
            s1,
            l0,
            l1,
            nonce @ ..,
        ] = *payload.first_chunk::<LEN>()?
        else {
            return None;
        };

        let message = Self {
            kind: match kind {
                PROBE => Kind::Probe,
                ACK => Kind::Ack,
                WARNING => Kind::Warning,
                _ => return None,
            },
            size: u16::from_be_bytes([s0, s1]),
            limit: u16::from_be_bytes([l0, l1]),
            interface_mtu: u16::from_be_bytes([m0, m1]),
            nonce: u64::from_be_bytes(nonce),
        };

        // An ack tells the sender that `size` bytes got through, so a shorter probe must not be acknowledged.
        (payload.len() == message.payload_len(from)).then_some(message)
    }

    /// The UDP payload.
    pub(crate) fn emit(self, to: IpAddr) -> Vec<u8> {
        let kind = match self.kind {
            Kind::Probe => PROBE,
            Kind::Ack => ACK,
            Kind::Warning => WARNING,
        };

        let mut payload = vec![PATH_MTU_FLAGS, kind];
        payload.extend(self.interface_mtu.to_be_bytes());
        payload.extend([0; 4]);
        payload.extend(self.size.to_be_bytes());
        payload.extend(self.limit.to_be_bytes());
        payload.extend(self.nonce.to_be_bytes());
        payload.resize(self.payload_len(to), 0);
        payload
    }

    fn payload_len(self, peer: IpAddr) -> usize {
        let ip_and_udp = if peer.is_ipv4() { 20 + 8 } else { 40 + 8 };

        // Only probes are padded. Acks stay small, so that each direction is measured independently.
        match self.kind {
            Kind::Probe => usize::from(self.size).saturating_sub(ip_and_udp).max(LEN),
            Kind::Ack | Kind::Warning => LEN,
        }
    }
}

const PROBE: u8 = 1;
const ACK: u8 = 2;
const WARNING: u8 = 3;
const LEN: usize = 20;
