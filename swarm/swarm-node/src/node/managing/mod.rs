//! The manager-only parts of a node. Without the `manager` feature this module is replaced by `absent.rs`, so
//! the rest of `node` may only use what both provide.

mod autolock;
#[cfg(feature = "unstable")]
pub(crate) mod backup;
mod force_new_cluster;
mod forced_options;
mod init;
mod raft_group;
mod role;
mod running;
mod state;
#[cfg(feature = "unstable")]
pub(super) mod stored_log;
pub(super) mod temporary_states;

pub(super) use self::{
    raft_group::{join, resume},
    role::{change_role, wait_for_new_role},
};
pub(super) use crate::manager::Manager;

/// Prefix length of the subnets from the default pools. As in Docker.
const DEFAULT_SUBNET_SIZE: u8 = 24;
