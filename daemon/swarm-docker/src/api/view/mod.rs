//! Builds the responses that need more than the replicated state. The others are built in [`swarm_api`].

mod node;
mod swarm;

pub use node::node_view;
pub(crate) use swarm::state_name;
pub use swarm::{swarm_settings, swarm_with_tokens};
