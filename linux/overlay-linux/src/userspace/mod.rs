//! The user-space data plane: one thread forwards frames between tasks' interfaces and UDP sockets,
//! without VXLAN devices.
//!
//! ```text
//!   task's eth0 ─veth─▶ AF_PACKET ┐                                                ┌─▶ UDP 4789, UDP_SEGMENT
//!   task's eth0 ──────▶ TAP ──────┴─▶ Vtep::handle_frame ─▶ segment ─▶ Seal::seal ─┘    (several source ports)
//!
//!   task's eth0 ◀────── TAP ──────┬── Coalescer ◀─ Vtep::handle_datagram ◀──────────── UDP 4789, UDP_GRO
//!   task's eth0 ◀─veth─ AF_PACKET ┘                Vtep::handle_opened ◀─ Seal::open
//! ```
//!
//! Super-frames of up to 64 KiB are forwarded as the task's kernel made them. They are segmented
//! just before the UDP socket, by the kernel, and coalesced after it, so that most work is done
//! once for dozens of packets. The wire format is that of the kernel's VXLAN devices ([RFC 7348]),
//! so one network can use both. An encrypted network needs this data plane on all nodes.
//!
//! A packet socket needs no `/dev/net/tun` and works in a user namespace. The network stack of its
//! namespace sees the packets, too: give this end of the veth pair no address, disable IPv6 on it
//! and set `arp_ignore` to 8.
//!
//! Set `gso_max_size` of the task's interface to [`GSO_MAX_SIZE`]: then one system call sends a
//! complete super-frame. On a veth pair, use [`PacketSocket::with_big_tcp`].
//!
//! [RFC 7348]: https://www.rfc-editor.org/rfc/rfc7348

mod busy_poll;
mod command;
mod config;
mod device;
mod error;
mod event_loop;
mod plane;
mod port;
mod probe_socket;
mod reconcile;
mod stats;
pub(crate) mod sys;
mod transmit_queue;
mod underlay;
mod unsegmented;

pub use config::{GSO_MAX_SIZE, Priority, UserPlaneConfig};
pub use device::{PacketSocket, PortDevice, Tap};
pub use error::UserPlaneError;
pub use plane::UserPlane;
pub use probe_socket::ProbeSocket;
pub use reconcile::{UserPlaneNetworks, UserPlaneReport};
pub use stats::{PortStats, UnderlayStats, UserPlaneStats};
