//! The cluster as the stable API describes it: peers, networks, services and ports.

mod catalog;
mod host_port;
mod id;
mod network;
mod peer;
mod service;
mod term;
mod workload;

pub(crate) use catalog::{AttachableObjects, CatalogItem, CatalogKey};
pub use host_port::HostPort;
pub use id::{Id, ParseError};
pub use network::{Network, NetworkOptions};
pub use peer::{Peer, Role};
pub use service::{Member, Service, ServiceOptions, ServicePort};
pub(crate) use term::Term;
pub use workload::Workload;
