//! The assignment of a node: everything that its worker needs to know.

mod build;
mod changes;
mod cow_list;
mod nodes;
mod sent;
mod services;
mod shared;
mod tasks;
mod types;

pub use build::assignment;
pub use changes::{AssignmentChanges, ListChanges, ListItem};
pub use cow_list::CowList;
pub(crate) use sent::SentAssignment;
pub(crate) use shared::SharedParts;
pub use types::{
    AssignedNetwork, AssignedNode, AssignedService, AssignedTask, Assignment, Rollout, ServiceTask,
};
