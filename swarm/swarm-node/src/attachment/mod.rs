//! The types with which a program describes its own workloads, networks and services.

mod network;
mod options;
mod service;
mod status;

pub use network::{Network, NetworkOptions};
pub use options::{AttachOptions, Device, HostPort};
pub use service::{Service, ServiceOptions, ServicePort};
pub use status::AttachmentStatus;
