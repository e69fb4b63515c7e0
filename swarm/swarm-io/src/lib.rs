//! Owned background tasks and state files for the async code of the swarm crates.
//!
//! | instead of | use | because |
//! |---|---|---|
//! | `tokio::spawn` | [`TaskGroup`] | a detached task outlives its owner, and nobody notices its panic |
//! | a `watch` channel | [`Publisher`] | it runs closures under its lock, and they deadlock if they take another |
//! | `std::sync::Mutex` | [`Lock`] | a wrong lock order should fail every test, not one run in a thousand |
//! | `block_in_place` | [`blocking`] | it panics in a `LocalSet` and in a current-thread runtime |
//! | `std::fs` | [`files`] | a slow disk must not stall heartbeats, and a read error is not a missing file |
//! | `sleep` in an endless loop | [`tick`], [`Pacer`] | an idle node should wake up rarely, and a busy one should batch its changes |
//! | a multiple of a measured time | [`DutyCycle`] | one stall must not suspend a loop for hours |
//! | `timeout` around a transfer | [`Progress`] | a slow link is not a dead one |
//! | a warning in a retry loop | [`is_new_failure`] | a failure that lasts for weeks must not fill the disk |
//! | `TcpStream::connect` | [`addresses`] | peers must see the address that a node advertises, whichever the routing table prefers |
//!
//! The feature `engine` adds the module of that name, a client for the host's Docker or Podman, and `socket_paths`.
#![forbid(unsafe_code)]

pub mod addresses;
mod alarm;
mod blocking;
#[cfg(feature = "engine")]
pub mod engine;
pub mod files;
mod lock;
mod own_thread;
mod pace;
#[cfg(feature = "engine")]
mod paced_socket;
mod progress;
mod publisher;
mod repeats;
#[cfg(feature = "engine")]
pub mod socket_paths;
mod task_group;

pub use alarm::{Alarm, TaskFailure};
pub use blocking::{blocking, blocking_in};
pub use lock::{HeldRank, Lock, LockGuard, Rank};
pub use own_thread::OwnThread;
pub use pace::{DutyCycle, Pacer, tick};
pub use progress::Progress;
pub use publisher::{Closed, Publisher, Subscriber};
pub use repeats::is_new_failure;
pub use task_group::{Spawner, Task, TaskGroup};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
