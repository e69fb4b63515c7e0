//! A driver for the runtime `tokio`: one task owns the [`Consensus`](crate::Consensus), one thread
//! writes to the disk, and one changes the state machine.
//!
//! ```text
//!   start ──▶ Raft (handle) ── Request ──▶ driver (task) ── Persist ──▶ disk_writer (thread) ── LogStore
//!                                              ├── Apply ─────▶ applier (thread) ── StateMachine
//!                                              └── Transmit ──▶ network ──▶ Raft::receive of other members
//! ```
//!
//! The feature `tcp` adds `TcpTransport`, which connects the members. With another network, the
//! caller sends each [`Transmit`](crate::Transmit) to its receiver, whose context contains for
//! instance its address, and passes the message to [`Raft::receive`] there. Messages can be lost or
//! reordered, but this makes the cluster slower.

mod applier;
mod disk_writer;
mod driver;
mod raft;
mod request;
mod start;
#[cfg(feature = "tcp")]
mod tcp;
#[cfg(feature = "tls")]
mod tls;

pub use raft::Raft;
pub use request::{Applied, FatalError};
#[cfg(feature = "redb")]
pub use start::start;
pub use start::{Start, StartError, start_with_store};
#[cfg(feature = "tcp")]
pub use tcp::TcpTransport;
#[cfg(feature = "tls")]
pub use tls::{Tls, TlsError};
#[cfg(feature = "tls")]
pub use tokio_rustls::rustls;
