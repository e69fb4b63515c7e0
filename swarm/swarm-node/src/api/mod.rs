//! The stable API: a thin layer that turns typed options into [`RawNode`](crate::node::RawNode) requests, and
//! Docker-style errors into ones that make sense without Docker.

mod attachment;
mod builder;
mod error;
mod membership;
mod node;
mod options;
mod status;
mod ticket;

pub use attachment::Attachment;
pub use builder::Builder;
pub use error::{Error, ErrorKind};
pub use node::Node;
#[cfg(feature = "manager")]
pub use options::ClusterOptions;
pub use options::LeaveOptions;
pub use status::{State, Status};
pub use ticket::Ticket;
