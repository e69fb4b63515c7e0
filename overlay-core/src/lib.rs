//! VXLAN tunnel endpoints without I/O: packet formats, forwarding, segmentation offload and
//! encryption.
//!
//! ```text
//!   local interface ── handle_frame(port, frame) ──▶ ┌──────┐ ──▶ Deliver: to ports of this node
//!                                                    │ Vtep │ ──▶ Send:    to other nodes, over UDP 4789
//!   UDP 4789 ── handle_datagram(from, payload) ────▶ │      │ ──▶ Reply:   to ARP requests and neighbour solicitations
//!                                                    └──────┘ ──▶ Drop:    with a counted reason
//!   configuration ── set_network(vni, Network) ────────▲
//! ```
//!
//! | module | content |
//! |---|---|
//! | the root | [`Vtep`], which forwards the frames of isolated networks; [`Vni`], [`MacAddr`] |
//! | [`wire`] | packet headers: Ethernet, ARP, IPv4, IPv6, ICMP, TCP, UDP, VXLAN; checksums |
//! | [`offload`] | segmentation and coalescing of super-frames (GSO, GRO) |
//! | [`rewrite`] | MSS clamping |
//! | [`mtu`] | the MTU inside the tunnel |
//! | `seal` (feature) | encryption of datagrams |
//! | `tokio` (feature) | a driver with one UDP socket |
//!
//! The packet path does not allocate and reads no clock. No input from the network causes a panic.
//!
//! Without the default feature `std`, the crate needs `core` and `alloc` only, and [`Vtep`] and
//! `seal` are missing.
#![cfg_attr(not(feature = "std"), no_std)]
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

extern crate alloc;

#[cfg(feature = "std")]
mod hash;
mod mac;
pub mod mtu;
pub mod offload;
pub mod rewrite;
#[cfg(feature = "seal")]
pub mod seal;
mod serde_text;

#[cfg(feature = "tokio")]
pub mod tokio;
mod vni;
#[cfg(feature = "std")]
mod vtep;
pub mod wire;

pub use mac::{MacAddr, MacAddrError};
pub use vni::{Vni, VniError};
#[cfg(feature = "std")]
pub use vtep::{
    DropReason, Encapsulation, Learning, Location, Network, NetworkError, OuterHeaders, PortId,
    Ports, Reply, TableSizes, Verdict, Vtep, VtepStats,
};
pub use wire::VXLAN_PORT;

#[cfg(all(doctest, feature = "std"))]
#[doc = include_str!("../README.md")]
struct Readme;
