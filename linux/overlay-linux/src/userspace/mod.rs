//! The user-space data plane: one thread forwards frames between tasks' interfaces and UDP sockets,
//! without VXLAN devices.
//!
//! ```text
//!   task's eth0 ─veth─▶ AF_PACKET ─▶ Vtep::handle_frame ─▶ segment ─▶ Seal::seal ─▶ UDP 4789, UDP_SEGMENT
//!                                                                                   (several source ports)
//!
//!   task's eth0 ◀─veth─ AF_PACKET ◀─ Coalescer ◀─ Vtep::handle_datagram ◀────────── UDP 4789, UDP_GRO
//!                                                 Vtep::handle_opened ◀─ Seal::open
//! ```
//!
//! Tasks hand over GSO packets (*super-frames*) of up to 64 KiB. These are segmented only on their
//! way into the UDP socket and are coalesced again on receipt, so most of the work is done once for
//! dozens of packets. The wire format is standard VXLAN ([RFC 7348]), so a network can mix this
//! data plane with kernel devices, unless it is encrypted.
//!
//! A packet socket needs no `/dev/net/tun` and works in a user namespace. Because the namespace's
//! own network stack sees the same packets, leave this end of the veth pair without an address,
//! disable IPv6 on it and set `arp_ignore` to 8.
//!
//! For best throughput, set `gso_max_size` on the task's interface to [`GSO_MAX_SIZE`], so that one
//! system call can send a whole super-frame, and use [`PacketSocket::with_big_tcp`] on veth pairs.
//!
//! [RFC 7348]: https://www.rfc-editor.org/rfc/rfc7348

mod busy_poll;
mod command;
mod config;
mod device;
mod error;
mod event_loop;
mod gro_port;
mod plane;
mod port;
mod probe_socket;
mod reconcile;
mod stats;
pub(crate) mod sys;
mod transmit_queue;
mod underlay;
mod unsegmented;

pub use config::{GSO_MAX_SIZE, UserPlaneConfig};
pub use device::{PacketSocket, Tap};
pub use error::UserPlaneError;
pub use plane::UserPlane;
pub use probe_socket::ProbeSocket;
pub use reconcile::{UserPlaneNetworks, UserPlaneReport};
pub use stats::{PortStats, UnderlayStats, UserPlaneStats};
