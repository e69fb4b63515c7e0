use std::collections::BTreeMap;

use nix::errno::Errno;
use overlay_core::seal::SealStats;
use overlay_core::{PortId, VtepStats};

/// Cumulative counters for a user-space data plane.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct UserPlaneStats {
    /// Forwarded frames, and dropped ones by reason.
    pub vtep: VtepStats,
    /// Encrypted and decrypted datagrams, and dropped ones by reason.
    pub seal: SealStats,
    /// Traffic with other nodes.
    pub underlay: UnderlayStats,
    /// Traffic with tasks. A port whose device was deleted stays in the list until it is detached
    /// or attached again.
    pub ports: BTreeMap<PortId, PortStats>,
}

/// The traffic with other nodes. A message is one datagram, or several of one flow that the kernel
/// segments or has coalesced.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct UnderlayStats {
    /// Received datagrams.
    pub received_datagrams: u64,
    /// Received datagrams that shared their message with others, thanks to GRO.
    pub received_merged: u64,
    /// Bytes of received payloads.
    pub received_bytes: u64,
    /// Messages dropped because they were too long or had no sender address, and plaintext
    /// datagrams at the GRO port.
    pub malformed: u64,
    /// Datagrams that the kernel dropped because the receive buffer was full or they had no checksum.
    pub kernel_drops: u64,
    /// Failed receive calls.
    pub receive_errors: u64,
    /// Sent messages.
    pub sent_messages: u64,
    /// Sent datagrams.
    pub sent_datagrams: u64,
    /// Bytes of sent payloads.
    pub sent_bytes: u64,
    /// Datagrams dropped because the kernel's send queue was full.
    pub queue_full: u64,
    /// Datagrams that the kernel rejected, for example because there was no route.
    pub send_errors: u64,
    /// The most recent send error.
    pub last_error: Option<Errno>,
    /// Messages that the kernel could not segment, so that each datagram took its own system call.
    /// A high proportion means that the tasks' MTU is too large for the underlay, or that the
    /// network card lacks checksum offload.
    pub segmented_in_userspace: u64,
    /// Frames from tasks that could not be segmented.
    pub malformed_frames: u64,
    /// Frames of encrypted networks that could not be encrypted.
    pub seal_errors: u64,
}

/// The traffic with one task. A frame may be a super-frame of many packets.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct PortStats {
    /// Bytes received from the task.
    pub received_bytes: u64,
    /// Frames dropped because they were too long or had an invalid offload header.
    pub malformed: u64,
    /// Frames dropped because they had a VLAN tag.
    pub vlan_tagged: u64,
    /// Frames that the kernel has dropped because the receive buffer was full.
    pub kernel_drops: u64,
    /// Frames sent to the task.
    pub sent_frames: u64,
    /// Packets contained in the frames sent to the task.
    pub sent_packets: u64,
    /// Bytes sent to the task.
    pub sent_bytes: u64,
    /// Frames dropped because of a bad inner checksum.
    pub bad_checksums: u64,
    /// Frames dropped because the kernel's send queue was full.
    pub queue_full: u64,
    /// Frames that the kernel rejected, for example because they were longer than the MTU, and
    /// failed receive calls.
    pub errors: u64,
    /// The last error.
    pub last_error: Option<Errno>,
    /// The device was deleted, and the port is detached.
    pub device_removed: bool,
}
