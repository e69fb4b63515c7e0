//! The wire format of probes and acks.
//!
//! ```text
//!   0        2      4     7   8         16           24      32         36          40
//!   | 0x4801 | kind | VNI | 0 | session | counter: 0 | nonce | received | overflows | padding of a probe …
//! ```
//!
//! They begin like encrypted datagrams, so every rule on the way treats them as it treats the data.
//! Only the counter tells them apart, since that of real datagrams starts at 1.

use overlay_core::Vni;
use overlay_core::seal::Session;

/// A probe or its ack.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in super::super) struct Probe {
    pub(super) is_ack: bool,
    /// The port that is being tested. Acks always travel to the VXLAN port.
    pub(in super::super) target: Target,
    pub(super) vni: Vni,
    pub(super) nonce: u64,
    /// In an ack, how many of the other node's datagrams have arrived at the GRO port. Wraps around.
    pub(super) received: u32,
    /// In an ack, how many messages the receiving socket has dropped.
    pub(in super::super) overflows: u32,
}

/// One of the two ports of a peer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in super::super) enum Target {
    VxlanPort,
    GroPort,
}

impl Probe {
    /// The length without padding.
    pub(in super::super) const LEN: usize = 40;

    /// Returns `None` for all other datagrams.
    #[inline]
    pub(in super::super) fn parse(payload: &[u8]) -> Option<Self> {
        let ([start, _session, NO_COUNTER, nonce, counts, ..], _) = payload.as_chunks::<8>() else {
            return None;
        };
        let [FLAGS, VERSION, is_ack @ 0..=1, target, a, b, c, 0] = *start else {
            return None;
        };

        let [r0, r1, r2, r3, overflows @ ..] = *counts;
        Some(Self {
            is_ack: is_ack == 1,
            target: match target {
                0 => Target::VxlanPort,
                1 => Target::GroPort,
                _ => return None,
            },
            vni: Vni::from_be_bytes([a, b, c]),
            nonce: u64::from_be_bytes(*nonce),
            received: u32::from_be_bytes([r0, r1, r2, r3]),
            overflows: u32::from_be_bytes(overflows),
        })
    }

    /// The UDP payload, padded to `len` bytes.
    pub(in super::super) fn emit(self, session: Session, len: usize) -> Vec<u8> {
        let target = u8::from(self.target == Target::GroPort);
        let [a, b, c] = self.vni.to_be_bytes();

        let mut payload = vec![FLAGS, VERSION, self.is_ack.into(), target, a, b, c, 0];
        payload.extend(session.get().to_be_bytes());
        payload.extend(NO_COUNTER);
        payload.extend(self.nonce.to_be_bytes());
        payload.extend(self.received.to_be_bytes());
        payload.extend(self.overflows.to_be_bytes());
        payload.resize(len.max(Self::LEN), 0);
        payload
    }
}

const FLAGS: u8 = 0x48;
const VERSION: u8 = 1;
const NO_COUNTER: [u8; 8] = [0; 8];
