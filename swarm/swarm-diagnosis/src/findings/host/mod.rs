//! Problems of the host that only a node can see. Its firewall, kernel tables and open files are
//! checked by the data plane.

pub(crate) mod certificate;
pub mod clock;

use std::path::Path;

use swarm_state::spec::ContainerEngine;

use super::{Cause, Finding};
use crate::wording::wording;

/// Reports that the container engine at `socket` runs a swarm of its own.
pub fn engine_swarm_mode(socket: &Path) -> Finding {
    Finding::new(
        Cause::EngineSwarmMode,
        "the container engine's own swarm mode is active on this host; its services are not part of \
         this swarm, and the two compete for the same ports",
        wording().end_engine_swarm_mode(&socket.to_string_lossy()),
    )
}

/// Reports a container engine that has failed.
pub fn examine_engine(engine: &ContainerEngine) -> Option<Finding> {
    let failure = engine.failure.as_ref()?;
    Some(Finding::new(
        Cause::FailedEngine,
        format!(
            "the container engine does not work, so this node is not assigned tasks that need it ({failure})"
        ),
        wording().repair_engine(),
    ))
}
