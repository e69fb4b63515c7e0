//! Problems of the host that only a node can see. Its firewall, kernel tables and open files are
//! checked by the data plane.

pub(crate) mod certificate;
pub mod clock;

use swarm_state::spec::ContainerEngine;

use super::{Cause, Finding};

/// Reports a container engine that has failed.
pub fn examine_engine(engine: &ContainerEngine) -> Option<Finding> {
    let failure = engine.failure.as_ref()?;
    Some(Finding::new(
        Cause::FailedEngine,
        format!(
            "the container engine does not work, so this node is not assigned tasks that need it ({failure})"
        ),
        "Start or restart the engine; the node then recovers automatically",
    ))
}
