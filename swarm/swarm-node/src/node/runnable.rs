//! Whether any node can run the tasks of a service.

use swarm_state::spec::{BuiltInImage, TaskSpec};

use super::RawNode;
use crate::runtime::{LaunchSpec, RuntimeError};

impl RawNode {
    /// Explains why no node can currently run such a task and how to fix that, or returns `None` if one
    /// might. Nodes without a container engine are assumed to have the same runtime as this manager.
    #[must_use]
    pub fn why_not_runnable(&self, spec: &TaskSpec) -> Option<String> {
        if let Ok(Some(kind)) = self.read(|state| state.missing_generic_resource(spec)) {
            return Some(format!(
                "no node has enough generic resources of the kind {kind:.80}; add them to the \
                 setting node-generic-resources of a container engine, and restart it"
            ));
        }

        let image = &spec.container_spec.as_ref()?.image;
        let options = spec.engine_options().join(", ");
        let built_in = BuiltInImage::parse(image);
        if !options.is_empty()
            && built_in
                .as_ref()
                .is_some_and(|image| *image != BuiltInImage::HelloWorld)
        {
            return Some(format!(
                "no node can run this service: {image:.200} runs without a container, so it does \
                 not support {options}; use an image from a registry, or remove these options"
            ));
        }

        if !spec.needs_engine() || self.read(swarm_state::State::has_container_engine).ok()? {
            return None;
        }

        let mut needs = Vec::new();
        if built_in.is_none() && !self.has_image(image) {
            needs.push(format!("the image {image:.200}"));
        }
        if !options.is_empty() {
            needs.push(options);
        }
        if needs.is_empty() {
            return None;
        }

        Some(format!(
            "no node can run this service, because no node has a container engine, which is needed \
             for {}. Install one on at least one node: `apt install docker.io`, or \
             `apt install podman` and `systemctl enable --now podman.socket`. Without an engine, \
             the images are `hello` and `host:///PATH`",
            needs.join(" and for ")
        ))
    }

    /// The runtime of an embedding program can have images of its own. A manager without a runtime
    /// cannot tell, and leaves the decision to the other nodes.
    fn has_image(&self, image: &str) -> bool {
        let mut launch = LaunchSpec::default();
        launch.image = image.to_owned();
        let runtime = self.inner.config.runtime.as_ref();
        let checked = runtime.map(|runtime| runtime.check(&launch));
        !matches!(checked, Some(Err(RuntimeError::NoSuchImage { .. })))
    }
}
