//! Tunnels in user space: for each network, a thread that does the work of a VXLAN device between one
//! end of a veth pair and UDP sockets.
//!
//! ```text
//!   device ═veth═ port ─▶ AF_PACKET ─▶ Vtep::handle_frame ─▶ segment ─▶ Seal::seal ─▶ UDP, UDP_SEGMENT
//!                                                                                     (several source ports)
//!
//!   device ═veth═ port ◀─ AF_PACKET ◀─ Coalescer ◀─ Vtep::handle_datagram ◀────────── UDP, UDP_GRO
//!                                                   Vtep::handle_opened ◀─ Seal::open
//! ```
//!
//! The device hands over GSO packets (*super-frames*) of up to 64 KiB. These are segmented only on their
//! way into the UDP socket and are coalesced again on receipt, so most of the work is done once for
//! dozens of packets. The wire format is standard VXLAN ([RFC 7348]), so a network can mix these
//! tunnels with kernel devices, unless it is encrypted.
//!
//! A packet socket needs no `/dev/net/tun` and works in a user namespace. The namespace's own
//! network stack sees the same frames, so drop them at the port's ingress hook.
//!
//! [RFC 7348]: https://www.rfc-editor.org/rfc/rfc7348

mod buffers;
mod config;
mod device;
mod error;
mod event_loop;
mod forwarder;
mod gro_port;
mod plane;
mod port;
mod probe_socket;
mod stats;
pub(crate) mod sys;
mod transmit_queue;
mod underlay;
mod unsegmented;

pub use config::{BIG_TCP_GSO_MAX_SIZE, GSO_MAX_SIZE, Keys, PORT, TunnelSockets, UserNetwork};
pub use device::{PacketSocket, Tap};
pub use error::UserPlaneError;
pub use plane::UserPlane;
pub use probe_socket::ProbeSocket;
pub use stats::{SocketStats, UserPlaneStats};
