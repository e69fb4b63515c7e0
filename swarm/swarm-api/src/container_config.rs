//! What a container is created from.

use swarm_state::api_objects;
use swarm_state::spec::{Driver, Extra, HealthCheck, ImageReference, Labels, Mount, Ulimit};

use crate::{NetworkingConfig, PortMap};

api_objects! {
    /// The body of `POST /containers/create`, and the `Config` of a container or an image.
    pub struct ContainerConfig {
        hostname: String = "Hostname",
        domain_name: String = "Domainname",
        user: String = "User" or Zero,
        tty: bool = "Tty" or Zero,
        open_stdin: bool = "OpenStdin",
        env: Vec<String> = "Env" or Zero,
        cmd: Vec<String> = "Cmd" or Null,
        entrypoint: Vec<String> = "Entrypoint" or Null,
        image: String = "Image",
        working_dir: String = "WorkingDir" or Zero,
        labels: Labels = "Labels" or Zero,
        /// The keys are ports such as `80/tcp`.
        exposed_ports: Extra = "ExposedPorts",
        /// The keys are the paths of anonymous volumes.
        volumes: Extra = "Volumes",
        health_check: Option<HealthCheck> = "Healthcheck",
        stop_signal: String = "StopSignal",
        stop_timeout: Option<i64> = "StopTimeout",
        mac_address: String = "MacAddress",
        network_disabled: bool = "NetworkDisabled",
        /// Only in requests.
        host_config: HostConfig = "HostConfig",
        /// Only in requests.
        networking_config: NetworkingConfig = "NetworkingConfig",
    }

    /// The settings of a container that depend on its host.
    pub struct HostConfig {
        network_mode: String = "NetworkMode",
        port_bindings: PortMap = "PortBindings",
        publish_all_ports: bool = "PublishAllPorts",
        dns: Vec<String> = "Dns",
        dns_options: Vec<String> = "DnsOptions",
        dns_search: Vec<String> = "DnsSearch",
        extra_hosts: Vec<String> = "ExtraHosts",
        links: Vec<String> = "Links",
        /// Mounts in the notation `SOURCE:TARGET:OPTIONS`.
        binds: Vec<String> = "Binds" or Null,
        mounts: Vec<Mount> = "Mounts",
        /// Mount options by target.
        tmpfs: Labels = "Tmpfs",
        volumes_from: Vec<String> = "VolumesFrom",
        readonly_rootfs: bool = "ReadonlyRootfs",
        auto_remove: bool = "AutoRemove",
        restart_policy: ContainerRestartPolicy = "RestartPolicy",
        log_config: LogConfig = "LogConfig",
        init: Option<bool> = "Init",
        uts_mode: String = "UTSMode",
        userns_mode: String = "UsernsMode",
        group_add: Vec<String> = "GroupAdd",
        privileged: bool = "Privileged",
        cap_add: Vec<String> = "CapAdd",
        cap_drop: Vec<String> = "CapDrop",
        security_opt: Vec<String> = "SecurityOpt",
        /// Passed on to the OCI runtime.
        annotations: Labels = "Annotations",
        sysctls: Labels = "Sysctls",
        ulimits: Vec<Ulimit> = "Ulimits",
        oom_score_adj: i64 = "OomScoreAdj",
        memory: i64 = "Memory",
        memory_swap: i64 = "MemorySwap",
        memory_swappiness: Option<i64> = "MemorySwappiness",
        nano_cpus: i64 = "NanoCpus",
        pids_limit: Option<i64> = "PidsLimit",
    }

    /// When the engine starts a container again.
    pub struct ContainerRestartPolicy {
        name: String = "Name" or Zero,
        maximum_retry_count: i64 = "MaximumRetryCount" or Zero,
    }

    /// The log driver of a container.
    pub struct LogConfig {
        driver: String = "Type" or Zero,
        options: Labels = "Config" or Zero,
    }

    /// The response to `GET /images/{name}/json`.
    pub struct Image {
        id: String = "Id",
        repo_tags: Vec<String> = "RepoTags",
        repo_digests: Vec<String> = "RepoDigests",
        config: ContainerConfig = "Config",
    }

    /// A volume of the engine, or the request to create one.
    pub struct Volume {
        name: String = "Name",
        driver: String = "Driver",
        labels: Labels = "Labels",
        /// Only in requests.
        driver_opts: Labels = "DriverOpts",
        /// The same in responses.
        options: Labels = "Options",
    }

    /// The body of `POST /containers/{id}/exec`.
    pub struct ExecConfig {
        cmd: Vec<String> = "Cmd",
        attach_stdout: bool = "AttachStdout",
        attach_stderr: bool = "AttachStderr",
    }

    /// The body of `POST /exec/{id}/start`.
    pub struct ExecStart {
        detach: bool = "Detach" or Zero,
    }

    /// The response to creating a container or an exec instance.
    pub struct Created {
        id: String = "Id" or Zero,
        warnings: Vec<String> = "Warnings" or Zero,
    }
}

impl Volume {
    /// Whether a task that asks for this driver and its options may use the volume. Leaving either
    /// unspecified accepts anything.
    pub fn suits(&self, wanted: &Driver) -> bool {
        let driver = ImageReference::parse(&self.driver).short_name();
        if !wanted.name.is_empty() && ImageReference::parse(&wanted.name).short_name() != driver {
            return false;
        }

        // A plugin's volume may be shared by all nodes, but only the engine that created it has its options.
        driver != "local" || wanted.options.is_empty() || wanted.options == self.options
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_change_leaves_the_rest_of_a_request_as_it_was() {
        let mut request = json!({
            "Image": "a", "Entrypoint": [], "Cmd": null, "User": "", "StopTimeout": 0, "New": [null],
            "Healthcheck": {"New": 1},
            "NetworkingConfig": {"EndpointsConfig": null},
            "HostConfig": {
                "Init": false, "RestartPolicy": {}, "PortBindings": {"80/tcp": null, "81/tcp": [{}]},
                "Mounts": [{"New": 1, "VolumeOptions": {"DriverConfig": {"New": 1}}}],
            },
        });
        let mut config: ContainerConfig = from_value(request.clone()).unwrap();

        config.host_config.network_mode = "none".to_owned();
        request["HostConfig"]["NetworkMode"] = json!("none");
        assert_eq!(json!(config), request);
    }

    #[test]
    fn requests_are_read_as_docker_reads_them() {
        let request = json!({
            "cmd": "true", "Env": [null], "LABELS": {"image": null},
            "hostconfig": {"Binds": ["/replaced:/b"], "binds": ["/a:/a"]},
            "NetworkingConfig": {"EndpointsConfig": {"app": null}},
        });
        let expected = json!({
            "Cmd": ["true"], "Env": [""], "Labels": {"image": ""},
            "HostConfig": {"Binds": ["/a:/a"]},
            "NetworkingConfig": {"EndpointsConfig": {"app": {}}},
        });
        assert_eq!(
            json!(from_value::<ContainerConfig>(request).unwrap()),
            expected
        );
    }

    #[test]
    fn a_value_of_the_wrong_type_is_an_error_that_names_its_field() {
        let request = json!({"HostConfig": {"Dns": null, "Mounts": [{"ReadOnly": "yes"}]}});
        let error = from_value::<ContainerConfig>(request)
            .unwrap_err()
            .to_string();
        assert!(
            error.starts_with("HostConfig: Mounts: ReadOnly: "),
            "{error}"
        );
    }
}
