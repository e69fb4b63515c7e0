//! Building blocks for VXLAN in user space: packet formats, forwarding, segmentation offload and
//! encryption.
//!
//! Start with [`Vtep`], the tunnel endpoint of one node. It does no I/O: you describe each
//! [`Network`] and pass in the frames you receive, and a [`Verdict`] tells you what to do with each.
//!
//! ```
//! # #[cfg(feature = "std")] {
//! use std::{net::IpAddr, time::Instant};
//! use overlay_core::offload::Offload;
//! use overlay_core::{MacAddr, Network, PortId, Verdict, Vni, Vtep};
//!
//! // `web` is on this node, behind a port. `db` is on another node.
//! let web = MacAddr::from_ipv4([10, 0, 1, 3].into());
//! let db = MacAddr::from_ipv4([10, 0, 1, 4].into());
//! let port = PortId::new(1);
//! let node: IpAddr = "192.0.2.2".parse()?;
//!
//! let mut network = Network::default();
//! network.add_local(port, web, ["10.0.1.3".parse()?]);
//! network.add_remote(node, db, ["10.0.1.4".parse()?]);
//! let mut vtep = Vtep::new();
//! vtep.set_network(Vni::new(4097)?, network)?;
//!
//! // An empty frame from `web` to `db`, as if read from a TAP device.
//! let mut frame = [&db.octets()[..], &web.octets(), &[0x88, 0xb5]].concat();
//! match vtep.handle_frame(Instant::now(), port, Offload::NONE, &mut frame) {
//!     Verdict::Send { outer, .. } => assert_eq!(outer.vteps, [node]),
//!     other => panic!("not sent through the tunnel: {other:?}"),
//! }
//! # }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! What arrives on UDP port 4789 goes to [`Vtep::handle_datagram`].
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
// The overview links to `Vtep` and its types, which need `std`.
#![cfg_attr(not(feature = "std"), allow(rustdoc::broken_intra_doc_links))]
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
