//! Authenticated encryption of tunnel datagrams.
//!
//! ```text
//!   frame ── Seal::seal(vni, buffer) ──▶ datagram ═══ UDP 4789 ═══▶ Seal::open(from, payload) ──▶ OpenedFrame ──▶ Vtep
//!                 ▲                                                       │
//!   keys ── set_keys(vni, active, keys)                                   └──▶ OpenError: dropped and counted
//! ```
//!
//! All nodes in a network share the same keys, so no handshake is needed. Because the sender's
//! address is part of the key derivation, a node behind NAT must be told its public address.
//! `sealed-vxlan.md` in this crate specifies the format and its limits, with test vectors.
//!
//! ```
//! use std::net::IpAddr;
//!
//! use overlay_core::Vni;
//! use overlay_core::seal::{Algorithm, KeyId, Seal, SealKey, Session};
//!
//! let vni = Vni::new(4097)?;
//! let a_addr = IpAddr::from([192, 0, 2, 1]);
//! let b_addr = IpAddr::from([192, 0, 2, 2]);
//! let keys = [(KeyId::new(1), SealKey::new(Algorithm::Aes128Gcm, &[7; 16])?)].into();
//!
//! let mut a = Seal::new(a_addr, Session::new(1));
//! let mut b = Seal::new(b_addr, Session::new(1));
//! a.set_keys(vni, KeyId::new(1), &keys)?;
//! b.set_keys(vni, KeyId::new(1), &keys)?;
//!
//! let mut datagram = [&[0; Seal::HEADER_LEN][..], b"an Ethernet frame", &[0; Seal::TAG_LEN]].concat();
//! a.seal(vni, &mut datagram)?;
//! let mut replay = datagram.clone();
//! let opened = b.open(a_addr, &mut datagram)?;
//! assert_eq!((opened.vni(), opened.frame()), (vni, &b"an Ethernet frame"[..]));
//! assert!(b.open(a_addr, &mut replay).is_err());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod derive;
mod header;
mod key;
mod senders;
mod state;
mod stats;
mod window;

pub use key::{Algorithm, AlgorithmError, KeyError, KeyId, SealKey, Session, SessionError};
pub use state::{OpenedFrame, Seal, SealError};
pub use stats::{OpenError, SealStats};
