//! The types that an embedding application uses to describe its workloads, networks and services.

mod catalog;
mod id;
mod network;
mod options;
mod peer;
mod protocol;
mod service;
mod status;

pub(crate) use catalog::Catalog;
pub use id::{Id, ParseError};
pub use network::{Network, NetworkOptions};
pub use options::{AttachOptions, Device, HostPort};
pub use peer::{Peer, Role};
pub use protocol::Protocol;
pub use service::{Member, Service, ServiceOptions, ServicePort};
pub use status::AttachmentStatus;
