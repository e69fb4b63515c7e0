//! Building blocks for VXLAN in user space: packet formats, forwarding, segmentation offload and
//! encryption.
//!
//! Start with [`Vtep`], the tunnel endpoint of one node. It does no I/O: you pass in the frames and
//! datagrams you receive, and it returns a [`Verdict`] that tells you what to do with each.
//!
//! ```text
//!   local interface ── handle_frame(port, frame) ──▶ ┌──────┐ ──▶ Deliver: to ports of this node
//!                                                    │ Vtep │ ──▶ Send:    to other nodes, over UDP 4789
//!   UDP 4789 ── handle_datagram(from, payload) ────▶ │      │ ──▶ Reply:   to ARP requests and neighbour solicitations
//!                                                    └──────┘ ──▶ Drop:    with a counted reason
//!   configuration ── set_network(vni, Network) ────────▲
//! ```
//!
//! The packet path never allocates, reads the clock or panics on network input. Its parts can also
//! be used on their own: [`wire`] parses and writes headers, [`offload`] implements GSO and GRO,
//! [`rewrite`] clamps the TCP MSS, and [`mtu`] computes the MTU inside a tunnel.
//!
//! # Feature flags
//!
//! - `std` (default): [`Vtep`] and its types. Without it, the crate needs only `core` and `alloc`.
//! - `seal`: the `seal` module, which encrypts datagrams using `aws-lc-rs`.
//! - `serde`: serialisation of addresses, identifiers and network configuration.
//! - `tokio`: the `tokio` module, a simple driver on one UDP socket.
#![cfg_attr(not(feature = "std"), no_std)]
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(test)]
#[macro_use]
extern crate test_harness;
#[cfg(test)]
use test_harness::main;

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
