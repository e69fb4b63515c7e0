//! A small Engine API client. The types of its requests and responses are in [`swarm_api`].

mod client;
mod error;
mod query;
mod transport;

pub use client::Client;
pub use error::{ApiError, with_own_commands};
pub use query::{encode, filters};
