//! The virtual network of all simulations: those of the gossip, of Raft and of whole swarms.
//!
//! ```text
//!   a node sends ──▶ Network: lost? how many copies? how late? ──▶ EventQueue ──▶ a node receives
//! ```
//!
//! [`Network`] decides the fate of each message from a seed, and [`EventQueue`] orders whatever the
//! simulation schedules. The simulation owns the clock, the nodes and the type of the events.
//!
//! ```
//! use std::time::Instant;
//! use sim_network::{EventQueue, Link, Network};
//!
//! let mut network = Network::new(Link::calm(), 7);
//! let mut queue = EventQueue::default();
//! network.cut_one_way("a", "c");
//!
//! let now = Instant::now();
//! for to in ["b", "c"] {
//!     for delay in network.datagram_delays("a", to) {
//!         queue.push(now + delay, to);
//!     }
//! }
//! assert_eq!(queue.pop(), Some("b"));
//! assert_eq!(queue.pop(), None);
//! ```
#![forbid(unsafe_code)]

mod network;
mod queue;

pub use network::{Link, Network};
pub use queue::EventQueue;
