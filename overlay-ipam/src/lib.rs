//! IP address management (IPAM) for a cluster, as a deterministic state machine.
//!
//! Start with [`Ipam`]. Create a network with a [`Command`], then ask for a [`Lease`]:
//!
//! ```
//! use overlay_ipam::{Command, Ipam};
//!
//! let mut ipam = Ipam::default(); // 10.0.0.0/8, split into /24 subnets
//! let create = Command::CreateNetwork {
//!     network: "web".into(),
//!     subnets: vec![], // any free subnet
//! };
//! ipam.apply(0, &create)?;
//!
//! let at_ms = 1_000; // your clock, in milliseconds
//! let lease = ipam.allocate(at_ms, "web", "vm-1")?;
//! assert_eq!(lease.addr.to_string(), "10.0.0.2"); // .1 is the gateway
//!
//! ipam.deallocate(at_ms, &lease);
//! # Ok::<(), overlay_ipam::IpamError>(())
//! ```
//!
//! [`Ipam::apply`] returns a [`Reply`], or an [`IpamError`] that names the conflict and a free
//! alternative. [`Ipam::check`] is a dry run, and [`Ipam::snapshot`] saves the state.
//!
//! Replicas that apply the same commands in the same order reach the same state, so [`Ipam`] can
//! sit behind a Raft log. To keep a new owner from receiving its predecessor's traffic, a released
//! address is [quarantined](QuarantineTimes) until a timeout expires or every node confirms that it
//! has forgotten the address.
//!
//! The underlying [`AddrPool`], [`SubnetPool`] and [`IdPool`] also work on their own.
//!
//! # Feature flags
//!
//! - `serde`: serialisation of commands, replies, errors and the state itself.
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(test)]
#[macro_use]
extern crate test_harness;
#[cfg(test)]
use test_harness::main;

mod addr_bits;
mod command;
mod config;
mod error;
mod key;
mod owner;
mod pool;
mod quarantine;
mod reply;
mod set;
mod special_purpose;
mod state;
mod usage;

pub use command::{AddressRequest, Command, SubnetRequest};
pub use config::{Config, IpVersion, PoolSpec, QuarantineTimes};
pub use error::{IpamError, RestoreError};
#[doc(no_inline)]
pub use ipnet::IpNet;
pub use key::{NetworkKey, OwnerKey};
pub use owner::Owner;
pub use pool::addr_pool::{AddrPool, AddressKind};
pub use pool::id_pool::{ClaimError, IdPool};
pub use pool::subnet_pool::SubnetPool;
pub use quarantine::{Quarantine, QuarantineClock};
pub use reply::{Lease, Reply, Subnet};
pub use special_purpose::SpecialPurpose;
pub use state::{AddressState, AuditError, Explanation, Ipam, QuarantinedAddress};
pub use usage::{Usage, UsageByOwner};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
