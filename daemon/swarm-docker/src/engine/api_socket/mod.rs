//! Gives this API to standalone containers that mount Docker's socket, so that they see the swarm.
//!
//! [`mounts`] rewrites the create request to use one of the [sockets](crate::api::app::sockets) in the data
//! directory. Each daemon has to bind those anew, so [`remount`] then replaces them in running containers.

mod mounts;
mod remount;

pub(crate) use self::mounts::{is_bypassed_by, restore, substitute};
pub(crate) use self::remount::watch;
