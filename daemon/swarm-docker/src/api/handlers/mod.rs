//! One module for each kind of object in the Engine API.

pub(crate) mod attachments;
pub(crate) mod backup;
pub(crate) mod diagnosis;
pub(crate) mod ipam;
mod log_position;
pub(crate) mod logs;
pub(crate) mod networks;
pub(crate) mod nodes;
pub(crate) mod secrets;
pub(crate) mod services;
pub(crate) mod swarm;
pub(crate) mod tasks;
pub(crate) mod unsupported;
