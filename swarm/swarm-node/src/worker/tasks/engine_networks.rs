//! Tells the runtime about the swarm's bridge, macvlan and ipvlan networks.

use std::{sync::Arc, time::Duration};

use swarm_state::{
    Assignment,
    object::{EngineNetwork, Task},
};
use tokio::time::{sleep, timeout};

use super::Tasks;
use crate::runtime::{NetworkDefinition, TaskRuntime};

pub(crate) fn definition(network: &EngineNetwork) -> NetworkDefinition {
    let mut definition = NetworkDefinition::default();
    definition.id = network.id.to_string();
    definition.spec = network.spec.clone();
    definition
}

pub(crate) fn ids(networks: &[Arc<EngineNetwork>]) -> Vec<String> {
    networks
        .iter()
        .map(|network| network.id.to_string())
        .collect()
}

pub(super) fn of_task(assignment: Option<&Assignment>, task: &Task) -> Vec<NetworkDefinition> {
    let targets = &task.spec.networks;
    assignment
        .iter()
        .flat_map(|assignment| &assignment.engine_networks)
        .filter(|network| {
            targets
                .iter()
                .any(|target| target.target == network.id.as_str())
        })
        .map(|network| definition(network))
        .collect()
}

/// Removes this node's instances of the networks that the swarm no longer has, until the worker stops.
pub(super) async fn remove_stale(tasks: Arc<Tasks>) {
    let mut assignments = tasks.cluster.assignment.subscribe();
    let mut retained = None;

    assignments.mark_changed();
    loop {
        assignments.changed().await;
        let Some(assignment) = assignments.latest() else {
            continue;
        };
        let ids = ids(&assignment.engine_networks);
        if retained.as_ref() == Some(&ids) {
            continue;
        }

        // This fails for as long as a container is in such a network.
        retained = tasks
            .runtime
            .retain_networks(&ids)
            .await
            .is_ok()
            .then_some(ids);
        if retained.is_none() {
            sleep(RETRY_INTERVAL).await;
            assignments.mark_changed();
        }
    }
}

/// Removes all instances, when the node leaves the swarm.
pub(super) async fn remove_all(runtime: &dyn TaskRuntime) {
    let removed = async {
        runtime.wait_for_removals().await;
        runtime.retain_networks(&[]).await
    };
    let error = match timeout(REMOVE_TIMEOUT, removed).await {
        Ok(Ok(())) => return,
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("the engine has not finished within {REMOVE_TIMEOUT:?}"),
    };
    tracing::warn!(%error, "networks of the swarm may remain in the container engine");
}

const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const REMOVE_TIMEOUT: Duration = Duration::from_secs(20);
