//! Containers, as the engine reports them.

use swarm_state::api_objects;
use swarm_state::spec::Labels;

use crate::{ContainerConfig, HostConfig, NetworkSettings, NetworkSummary};

api_objects! {
    /// The response to `GET /containers/{id}/json`.
    pub struct ContainerDetails {
        id: String = "Id" or Zero,
        /// It begins with a slash.
        name: String = "Name" or Zero,
        created: String = "Created" or Zero,
        path: String = "Path" or Zero,
        args: Vec<String> = "Args" or Zero,
        image: String = "Image" or Zero,
        platform: String = "Platform" or Zero,
        restart_count: i64 = "RestartCount" or Zero,
        resolv_conf_path: String = "ResolvConfPath",
        hostname_path: String = "HostnamePath",
        state: ContainerState = "State" or Zero,
        config: ContainerConfig = "Config" or Zero,
        host_config: HostConfig = "HostConfig" or Zero,
        mounts: Vec<MountPoint> = "Mounts" or Zero,
        network_settings: NetworkSettings = "NetworkSettings" or Zero,
    }

    /// An entry of `GET /containers/json`.
    pub struct ContainerSummary {
        id: String = "Id" or Zero,
        names: Vec<String> = "Names" or Zero,
        image: String = "Image" or Zero,
        image_id: String = "ImageID" or Zero,
        command: String = "Command" or Zero,
        /// Seconds since 1970.
        created: i64 = "Created" or Zero,
        ports: Vec<PortSummary> = "Ports" or Zero,
        labels: Labels = "Labels" or Zero,
        /// Such as `running`. Podman has more states than Docker.
        state: String = "State" or Zero,
        /// Such as `Up 2 minutes`.
        status: String = "Status" or Zero,
        health: Option<Health> = "Health",
        size_rw: i64 = "SizeRw",
        host_config: HostConfig = "HostConfig" or Zero,
        mounts: Vec<MountPoint> = "Mounts" or Zero,
        network_settings: NetworkSummary = "NetworkSettings" or Zero,
    }

    /// The state of a container's process.
    pub struct ContainerState {
        status: String = "Status" or Zero,
        running: bool = "Running" or Zero,
        paused: bool = "Paused" or Zero,
        restarting: bool = "Restarting" or Zero,
        oom_killed: bool = "OOMKilled" or Zero,
        dead: bool = "Dead" or Zero,
        pid: u32 = "Pid" or Zero,
        exit_code: i32 = "ExitCode" or Zero,
        error: String = "Error" or Zero,
        started_at: String = "StartedAt" or Zero,
        finished_at: String = "FinishedAt" or Zero,
        health: Option<Health> = "Health",
    }

    /// The outcome of a container's health checks.
    pub struct Health {
        status: String = "Status" or Zero,
        failing_streak: u64 = "FailingStreak" or Zero,
        /// Absent in lists.
        log: Option<Vec<HealthLogEntry>> = "Log",
    }

    /// One run of a health check.
    pub struct HealthLogEntry {
        start: String = "Start" or Zero,
        end: String = "End" or Zero,
        exit_code: i32 = "ExitCode" or Zero,
        output: String = "Output" or Zero,
    }

    /// A mount that a container has.
    pub struct MountPoint {
        kind: String = "Type" or Zero,
        /// The name of a volume.
        name: String = "Name",
        source: String = "Source" or Zero,
        destination: String = "Destination" or Zero,
        mode: String = "Mode" or Zero,
        is_writable: bool = "RW" or Zero,
        propagation: String = "Propagation" or Zero,
    }

    /// An exposed or published port in a list of containers.
    pub struct PortSummary {
        ip: String = "IP",
        private_port: u16 = "PrivatePort" or Zero,
        public_port: Option<u16> = "PublicPort",
        protocol: String = "Type" or Zero,
    }

    /// The response to `POST /containers/prune`.
    pub struct ContainersPruned {
        containers_deleted: Vec<String> = "ContainersDeleted" or Zero,
        space_reclaimed: i64 = "SpaceReclaimed" or Zero,
    }
}

impl ContainerState {
    /// Whether the container was ever started. Until then, its start is Go's zero time, in the year 1.
    pub fn has_run(&self) -> bool {
        !self.started_at.starts_with("0001")
    }
}
