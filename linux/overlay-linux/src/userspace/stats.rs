use std::collections::BTreeMap;

use overlay_core::seal::{OpenError, SealStats};
use overlay_core::{DropReason, VtepStats};

/// The counters of all networks of a [`UserPlane`](super::UserPlane), including those that are gone.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct UserPlaneStats {
    /// Frames for other nodes.
    pub sent: u64,
    /// Frames from other nodes.
    pub delivered: u64,
    /// Replies to ARP requests and neighbour solicitations, and ICMP errors.
    pub answered: u64,
    /// Frames that were not forwarded, by reason.
    pub drops: BTreeMap<DropReason, u64>,
    /// Encrypted datagrams.
    pub sealed: u64,
    /// Decrypted datagrams.
    pub opened: u64,
    /// Datagrams that could not be decrypted, by reason.
    pub open_errors: BTreeMap<OpenError, u64>,
    /// What happened on the way from and to the kernel.
    pub sockets: SocketStats,
}

/// The traffic of the sockets. A message is one datagram, or several of one flow that the kernel
/// segments or has coalesced.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct SocketStats {
    /// Received datagrams.
    pub received_datagrams: u64,
    /// Received datagrams that shared their message with others, thanks to GRO.
    pub received_merged: u64,
    /// Messages that were too long or had no sender address, and plaintext at the wrong port.
    pub invalid_datagrams: u64,
    /// Frames that were too long, or had a VLAN tag, an invalid offload header or a wrong checksum.
    pub invalid_frames: u64,
    /// What the kernel dropped because a receive buffer was full, or a datagram had no checksum.
    pub kernel_drops: u64,
    /// Sent messages.
    pub sent_messages: u64,
    /// Sent datagrams.
    pub sent_datagrams: u64,
    /// Datagrams and frames dropped because a send queue was full.
    pub queue_full: u64,
    /// Datagrams and frames that could not be sent, for example because there was no route or no key.
    pub send_errors: u64,
    /// Messages that the kernel could not segment, so that each datagram took its own system call.
    /// A high proportion means that the tasks' MTU is too large for the underlay, or that the
    /// network card lacks checksum offload.
    pub segmented_in_userspace: u64,
}

impl UserPlaneStats {
    pub(super) fn add_vtep(&mut self, vtep: &VtepStats) {
        self.sent += vtep.sent + vtep.flooded;
        self.delivered += vtep.delivered;
        self.answered += vtep.replied;
        for (reason, count) in vtep.drops() {
            *self.drops.entry(reason).or_default() += count;
        }
    }

    pub(super) fn add_seal(&mut self, seal: &SealStats) {
        self.sealed += seal.sealed;
        self.opened += seal.opened;
        for (reason, count) in seal.drops() {
            *self.open_errors.entry(reason).or_default() += count;
        }
    }

    pub(super) const fn add_sockets(&mut self, sockets: SocketStats) {
        let total = &mut self.sockets;
        total.received_datagrams += sockets.received_datagrams;
        total.received_merged += sockets.received_merged;
        total.invalid_datagrams += sockets.invalid_datagrams;
        total.invalid_frames += sockets.invalid_frames;
        total.kernel_drops += sockets.kernel_drops;
        total.sent_messages += sockets.sent_messages;
        total.sent_datagrams += sockets.sent_datagrams;
        total.queue_full += sockets.queue_full;
        total.send_errors += sockets.send_errors;
        total.segmented_in_userspace += sockets.segmented_in_userspace;
    }
}
