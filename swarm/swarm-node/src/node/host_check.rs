//! Keeps a host that could not run a node, or not safely, out of the swarm, where it would be given workloads.

use std::sync::atomic::{AtomicBool, Ordering};

use overlay_dataplane::{check_kernel, health::check_docker_bridge_rules};
use swarm_diagnosis::wording::explain_kernel_failures;
use swarm_io::blocking;
use swarm_state::RequestError;

use crate::{config::NodeConfig, errors::host_problem, untrusted_text::check_hostname};

/// Checks a host before it creates, joins or restores a swarm. Changes nothing.
pub(super) async fn check_host(config: &NodeConfig) -> Result<(), RequestError> {
    check_hostname(&config.hostname)?;
    if config.is_test_node {
        return Ok(());
    }

    if !HAS_PASSED.load(Ordering::Relaxed) {
        let checked = blocking(check_kernel).await;
        checked.map_err(|failures| host_problem(explain_kernel_failures(&failures)))?;
        HAS_PASSED.store(true, Ordering::Relaxed);
    }

    match blocking(check_docker_bridge_rules).await {
        Ok(None) => Ok(()),
        Ok(Some(finding)) => Err(host_problem(finding.to_string())),
        Err(error) => Err(host_problem(format!(
            "cannot read this host's firewall: {error}"
        ))),
    }
}

/// All nodes of a process have the same kernel. A failure is not remembered, because a module can be installed.
static HAS_PASSED: AtomicBool = AtomicBool::new(false);
