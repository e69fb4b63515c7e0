//! The Docker Engine API of a swarm node, for the `docker` command and other clients.
//!
//! ```text
//!   docker ── unix, TLS ──▶ server ──▶ engine ──▶ api ── read, propose ──▶ swarm_node
//!                                        │
//!                                        └── containers, images, volumes ──▶ Docker or Podman
//! ```
//!
//! | folder | does |
//! |---|---|
//! | `server` | accepts connections and routes requests; [`WebServer`] shows the swarm in a browser |
//! | `engine` | forwards requests to the node's container engine, and adds the overlay networks |
//! | `api` | converts a request into an operation, or into a query whose result [`swarm_api`] turns into JSON |
//! | `wording` | gives the node Docker's error messages, and the commands that its findings advise |
//!
//! Each folder imports only from those below it.
#![forbid(unsafe_code)]

#[cfg(test)]
#[macro_use]
extern crate test_harness;
#[cfg(test)]
use test_harness::main;

mod api;
mod clock;
mod engine;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod server;
mod wording;

pub use api::version::{MAX_API_VERSION, MIN_API_VERSION};
pub use api::view;
pub use server::{Listener, MutualTls, TlsFileError, WebServer, listen, router, serve, serve_all};
pub use wording::use_docker_wording;
