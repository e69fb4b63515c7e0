//! The state machine [`Ipam`](ipam::Ipam): networks, leases, and how commands change them.
//!
//! ```text
//!   ipam            apply and check: commands to the functions below
//!   create, grow    subnets of a network: plan without changes, then commit
//!   acquire         leases for a batch of requests, all or none
//!   release         networks and leases end; their subnets and addresses go into quarantine
//!   pools           pools and exclusions
//!   acks            releases that nodes have acknowledged
//!   leases          all leases: found by owner, and by owner and network
//!   network, subnet_state    for each subnet: its AddrPool, and the lease of each address
//!   query, explain, audit    read-only
//!   snapshot, codec, serialize    the state as bytes
//! ```

mod acks;
mod acquire;
mod audit;
mod codec;
mod create;
mod explain;
mod grow;
mod interner;
pub(crate) mod ipam;
mod lease_map;
mod leases;
mod network;
mod pools;
mod query;
mod release;
#[cfg(feature = "serde")]
mod serialize;
mod snapshot;
mod subnet_state;
mod time;

pub use self::audit::AuditError;
pub use self::explain::{AddressState, Explanation};
pub use self::ipam::Ipam;
pub use self::query::QuarantinedAddress;
