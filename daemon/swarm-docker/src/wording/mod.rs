//! Docker's wording for the node's errors, findings and traces.
// A method that is left out would tell the operator to call a Rust function.
#![warn(clippy::missing_trait_methods)]

mod commands;
mod errors;
mod remedies;

use swarm_node::unstable::diagnosis::wording::{self, Wording};

/// Makes all nodes of this process use Docker's error messages, and advise `docker` and `swarm-bin` commands.
///
/// Serving the API does this too. Call it before you start a node, so that it also covers the errors of the start.
pub fn use_docker_wording() {
    wording::install(&Docker);
}

struct Docker;

impl Wording for Docker {}
