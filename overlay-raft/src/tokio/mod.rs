//! Runs a member on tokio. A task drives the [`Consensus`](crate::Consensus), while disk writes and
//! the state machine each have their own thread.
//!
//! ```text
//!   start ──▶ Raft (handle) ── Request ──▶ driver (task) ── Persist ──▶ disk_writer (thread) ── LogStore
//!                                              ├── Apply ─────▶ applier (thread) ── StateMachine
//!                                              └── Transmit ──▶ network ──▶ Raft::receive of other members
//! ```
//!
//! The `tcp` feature provides a ready-made `TcpTransport`. To use your own transport, deliver each
//! [`Transmit`](crate::Transmit) to the address in its context and pass the message to
//! [`Raft::receive`] on that member. Lost or reordered messages cost performance but not safety.

mod applier;
mod disk_writer;
mod driver;
mod raft;
mod request;
mod spans;
mod start;
#[cfg(feature = "tcp")]
mod tcp;
#[cfg(feature = "tls")]
mod tls;

#[cfg(feature = "tcp")]
#[doc(no_inline)]
pub use ::tokio::net::TcpListener;
#[doc(no_inline)]
pub use ::tokio::sync::{mpsc, watch};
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
