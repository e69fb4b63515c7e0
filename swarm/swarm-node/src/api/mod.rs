//! The stable API: a thin layer that turns typed options into [`RawNode`](crate::node::RawNode) requests, and
//! their results into types that hide the cluster state.

mod attachment;
mod builder;
mod cluster;
pub mod diagnosis;
mod error;
mod events;
mod loopback;
mod membership;
mod node;
mod options;
#[cfg(feature = "manager")]
mod recovery;
mod status;
pub mod store;
#[cfg(test)]
mod tests;
mod ticket;

pub use attachment::Attachment;
pub use builder::Builder;
pub use cluster::Cluster;
pub use error::{Error, ErrorKind};
pub use events::{Event, Events};
pub use node::Node;
#[cfg(feature = "manager")]
pub use options::ClusterOptions;
pub use options::LeaveOptions;
#[cfg(feature = "manager")]
pub use recovery::{BackupSummary, RecoveryOptions};
pub use status::{State, Status};
pub use ticket::Ticket;
