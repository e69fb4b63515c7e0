//! Keeps the engine from pruning the images of a task that has no container yet.
//!
//! Deployment scripts often end with `docker image prune -af`, while the new task is still waiting for the old
//! one to stop. An image that was built on the node would be gone for good. The engine only spares images that a
//! container refers to, so we create one that is never started.

use std::sync::Arc;

use swarm_api::{ContainerConfig, HostConfig};
use swarm_io::engine::{Client, EngineError};

use super::{
    pause,
    shared::{ROLE_LABEL, Shared},
    slow_requests::create_container,
    temporary::Temporary,
};

/// Holds an image until the result is dropped.
pub(super) async fn hold(
    shared: &Arc<Shared>,
    client: &Client,
    image: &str,
) -> Result<Temporary, EngineError> {
    let container = Temporary::new(shared, "image");

    // The name and the role of a pause container hide it from clients.
    let mut labels = shared.labels(container.key());
    labels.insert(ROLE_LABEL.to_owned(), "pause".to_owned());

    let body = ContainerConfig {
        image: image.to_owned(),
        entrypoint: vec!["/never-started".to_owned()],
        labels,
        host_config: HostConfig {
            network_mode: "none".to_owned(),
            ..HostConfig::default()
        },
        ..ContainerConfig::default()
    };
    create_container(client, &pause::name(container.key()), &body).await?;
    Ok(container)
}
