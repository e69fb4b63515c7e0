//! Tells a user's own image named `hello` from the built-in server.

use std::time::Duration;

use swarm_api::Image;
use swarm_io::engine::Client;
use swarm_state::spec::{BuiltInImage, ServiceSpec};

use super::app::AppState;

/// Gives the service's image its full name if it is the user's own.
///
/// A node prefers an image that its engine has anyway. With the full name, the whole swarm also treats it like any
/// other image, so that no node runs our server in its place, and the service can have all options of a container.
pub(crate) async fn qualify(app: &AppState, spec: &mut ServiceSpec) {
    let Some(container) = &mut spec.task_template.container_spec else {
        return;
    };
    let Some(full_name) = BuiltInImage::full_name_of_namesake(&container.image) else {
        return;
    };

    // The built-in server has no digest.
    if full_name.contains('@') {
        container.image = full_name;
    } else if let Some(name) = find_in_engine(app, full_name).await {
        container.image = name;
    }
}

/// The name under which this manager's engine has the image.
async fn find_in_engine(app: &AppState, full_name: String) -> Option<String> {
    let engine = app
        .node
        .raw()
        .engine()
        .filter(|engine| engine.failure.is_none())?;

    // That is what `podman build` calls an image without a registry.
    let of_podman =
        (engine.name == "Podman").then(|| full_name.replacen("docker.io/library", "localhost", 1));
    let client = Client {
        socket: engine.socket,
        version: None,
    };

    for name in of_podman.into_iter().chain([full_name]) {
        let request = client.get(&format!("/images/{name}/json")).timeout(TIMEOUT);
        match request.find::<Image>().await {
            Ok(Some(_)) => return Some(name),
            Ok(None) => {}
            // The built-in server must not depend on the engine.
            Err(error) => tracing::debug!(%error, name, "cannot look for an image"),
        }
    }
    None
}

const TIMEOUT: Duration = Duration::from_secs(5);
