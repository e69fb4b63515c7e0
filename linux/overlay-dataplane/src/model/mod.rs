//! The desired state of this host and the outcome of a pass, as plain data.
//!
//! [`State`](crate::State) derives these values from the description, and the modules that program
//! the kernel read them. Nothing here changes the kernel.

pub(crate) mod changes;
pub(crate) mod fast_path;
pub(crate) mod gateway;
pub(crate) mod ip_fields;
pub(crate) mod link_names;
pub(crate) mod open_files;
pub(crate) mod peer;
pub(crate) mod report;
mod settings;
pub(crate) mod shared_map;
pub(crate) mod tables;
pub(crate) mod topology;
pub(crate) mod touched;
pub(crate) mod underlay;
