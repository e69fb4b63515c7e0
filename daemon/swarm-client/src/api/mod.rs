//! A small, untyped Engine API client whose requests and responses are JSON values.

mod client;
mod error;
mod transport;
mod value;

pub use client::Client;
pub(crate) use error::with_own_remedies;
pub use error::{ApiError, with_own_commands};
pub use value::{encode, filters, items, number, text};
