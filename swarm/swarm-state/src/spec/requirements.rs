//! What a task needs from its node: which images and options work only with a container engine.

use super::image::split_suffix;
use super::lenient::is_default;
use super::{ContainerSpec, Mount, Storage, TaskSpec};

/// An image that every node can run, even without a container engine.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum BuiltInImage {
    /// A small HTTP server, which runs unless the node's engine has an image of that name.
    Hello,
    /// The image used in Docker's tutorials. If no engine can pull it, [`Hello`](Self::Hello) runs in its place.
    HelloWorld,
    /// `host:///bin/sh`, or `host/bin/sh` for compose files, which accept only valid image names.
    HostProgram {
        /// The path of the program on the node.
        path: String,
    },
}

impl BuiltInImage {
    /// Returns `None` for an ordinary registry image. Tags and digests are ignored.
    ///
    /// ```
    /// use swarm_state::spec::BuiltInImage;
    ///
    /// assert_eq!(BuiltInImage::parse("docker.io/hello:1@sha256:00"), Some(BuiltInImage::Hello));
    /// assert_eq!(BuiltInImage::parse("localhost:5000/hello"), None);
    /// let path = "/bin/sh".to_owned();
    /// assert_eq!(BuiltInImage::parse("host/bin/sh:latest"), Some(BuiltInImage::HostProgram { path }));
    /// ```
    pub fn parse(image: &str) -> Option<Self> {
        let image = image.split_once("@sha256:").map_or(image, |(name, _)| name);

        // The CLI appends `:latest` to image names without a tag.
        let untagged = image.strip_suffix(":latest").unwrap_or(image);
        if let Some(path) = untagged.strip_prefix("host://") {
            let path = path.to_owned();
            return Some(Self::HostProgram { path });
        }
        if let Some(path) = untagged.strip_prefix("host/") {
            let path = format!("/{path}");
            return Some(Self::HostProgram { path });
        }

        // The short name would also match `docker.io/library/hello`, which must remain an ordinary image.
        // `State::apply` depends on the result, so old and new managers have to accept the same spellings.
        let (name, _) = split_suffix(image, ':');
        match name.strip_prefix("docker.io/").unwrap_or(name) {
            "hello" | "swarm/hello" | "builtin/hello" => Some(Self::Hello),
            "huyinghuan/helloworld" => Some(Self::HelloWorld),
            _ => None,
        }
    }

    /// If the image is called `hello`, returns the full name that Docker gives it, which is never taken for ours.
    ///
    /// ```
    /// use swarm_state::spec::BuiltInImage;
    ///
    /// let name = BuiltInImage::full_name_of_namesake("hello:2").unwrap();
    /// assert_eq!(name, "docker.io/library/hello:2");
    /// assert_eq!(BuiltInImage::parse(&name), None);
    /// assert_eq!(BuiltInImage::full_name_of_namesake("builtin/hello"), None);
    /// ```
    pub fn full_name_of_namesake(image: &str) -> Option<String> {
        let name = image.strip_prefix("docker.io/").unwrap_or(image);
        let is_namesake = name.starts_with("hello") && Self::parse(image) == Some(Self::Hello);
        is_namesake.then(|| format!("docker.io/library/{name}"))
    }
}

impl TaskSpec {
    /// Whether only a node with a container engine can run the task.
    pub fn needs_engine(&self) -> bool {
        let Some(container) = &self.container_spec else {
            return false;
        };
        BuiltInImage::parse(&container.image).is_none() || !self.engine_options().is_empty()
    }

    /// The options of this task that only a container engine supports, by their names in the API.
    pub fn engine_options(&self) -> Vec<&'static str> {
        let Some(container) = &self.container_spec else {
            return Vec::new();
        };

        // There is no `..`, so that a new field cannot be added without deciding whether it needs an engine.
        let ContainerSpec {
            tty,
            init,
            mounts,
            privileges,
            read_only,
            capability_add,
            capability_drop,
            ulimits,
            sysctls,
            groups,
            oom_score_adj,
            image: _,
            labels: _,
            command: _,
            args: _,
            hostname: _,
            env: _,
            dir: _,
            user: _,
            stop_signal: _,
            stop_grace_period: _,
            hosts: _,
            dns_config: _,
            secrets: _,
            configs: _,
            health_check: _,
            open_stdin: _,
            isolation: _,
            extra: _,
        } = container;

        let options = [
            ("TTY", *tty),
            ("Init", *init == Some(true)),
            ("Resources.Limits", self.has_limits()),
            ("LogDriver", self.has_other_log_driver()),
            ("Mounts", !mounts.is_empty()),
            ("Privileges", !privileges.as_ref().is_none_or(is_default)),
            ("ReadOnly", *read_only),
            ("CapabilityAdd", !capability_add.is_empty()),
            ("CapabilityDrop", !capability_drop.is_empty()),
            ("Ulimits", !ulimits.is_empty()),
            ("Sysctls", !sysctls.is_empty()),
            ("Groups", !groups.is_empty()),
            ("OomScoreAdj", *oom_score_adj != 0),
        ];
        options
            .into_iter()
            .filter_map(|(name, is_set)| is_set.then_some(name))
            .collect()
    }

    /// Whether the task reserves generic resources, such as GPUs.
    pub fn has_generic_resources(&self) -> bool {
        !self.reservations().generic_counts().is_empty()
    }

    /// Whether the task keeps data in one of its mounts.
    pub(crate) fn holds_data(&self) -> bool {
        self.mounts()
            .iter()
            .map(Storage::of)
            .any(Storage::holds_data)
    }

    /// The mounts whose data is on the disk of the task's node.
    pub(crate) fn local_mounts(&self) -> impl Iterator<Item = &Mount> {
        self.mounts()
            .iter()
            .filter(|mount| Storage::of(mount).is_on_local_disk())
    }

    /// Whether the task keeps data on its node's disk.
    pub(crate) fn has_local_data(&self) -> bool {
        self.local_mounts().next().is_some()
    }

    fn has_limits(&self) -> bool {
        let Some(resources) = &self.resources else {
            return false;
        };

        let limits = resources.limits.clone().unwrap_or_default();
        limits.nano_cpus != 0
            || limits.memory_bytes != 0
            || limits.pids != 0
            || resources.swap_bytes.unwrap_or(0) != 0
            || resources.memory_swappiness.unwrap_or(0) != 0
    }

    /// Whether the service requests a driver that does more than keep the log on the node.
    fn has_other_log_driver(&self) -> bool {
        let name = self.log_driver.as_ref().map(|driver| driver.name.as_str());
        !matches!(name, None | Some("" | "json-file" | "local"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_defaults_of_the_docker_cli_need_no_engine() {
        let privileges = json!({"CredentialSpec": null, "SELinuxContext": null});
        let plain =
            json!({"Image": "hello", "Init": false, "Mounts": null, "Privileges": privileges});
        let mount = json!({"Image": "hello", "Mounts": [{"Type": "volume", "Target": "/data"}]});

        for (spec, options) in [
            (
                json!({"ContainerSpec": plain, "LogDriver": {"Name": "local"}}),
                vec![],
            ),
            (
                json!({"ContainerSpec": plain, "LogDriver": {"Name": "gelf"}}),
                vec!["LogDriver"],
            ),
            (json!({"ContainerSpec": mount}), vec!["Mounts"]),
        ] {
            let spec: TaskSpec = serde_json::from_value(spec).unwrap();
            assert_eq!(spec.engine_options(), options);
            assert_eq!(spec.needs_engine(), !options.is_empty());
        }
    }
}
