//! Conntrack, the kernel's connection tracking: list and delete its entries.
//!
//! The kernel evaluates NAT rules only for the first packet of a connection. Later packets follow
//! the entry, even if the rules have changed since. So a UDP client that sends continuously keeps
//! its first backend:
//!
//! ```text
//!   client:5000 ──▶ VIP:53 ── entry: VIP:53 is A:53 ──▶ A, which was removed
//!
//!   after the entry is deleted:
//!   client:5000 ──▶ VIP:53 ── rule: VIP → B, new entry ──▶ B
//! ```
//!
//! Change the rules first, then delete the entries.

mod entry;
mod error;
mod handle;

pub use entry::{Entry, Tuple};
pub use error::ConntrackError;
pub use handle::Conntrack;
