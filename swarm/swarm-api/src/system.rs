//! What a daemon says about itself, and its events.

use ipnet::Ipv4Net;
use swarm_state::api_objects;
use swarm_state::spec::{Extra, GenericResource, Labels};

use crate::SwarmView;

api_objects! {
    /// The response to `GET /info`.
    pub struct SystemInfo {
        name: String = "Name" or Zero,
        server_version: String = "ServerVersion" or Zero,
        /// The OCI runtime of containers that name none, such as `runc`.
        default_runtime: String = "DefaultRuntime",
        has_live_restore: bool = "LiveRestoreEnabled" or Zero,
        operating_system: String = "OperatingSystem" or Zero,
        kernel_version: String = "KernelVersion" or Zero,
        cpus: i64 = "NCPU" or Zero,
        containers: u64 = "Containers" or Zero,
        containers_running: u64 = "ContainersRunning" or Zero,
        containers_paused: u64 = "ContainersPaused" or Zero,
        containers_stopped: u64 = "ContainersStopped" or Zero,
        docker_root_dir: String = "DockerRootDir" or Zero,
        /// Pairs of a name and a value.
        driver_status: Vec<Vec<String>> = "DriverStatus" or Zero,
        plugins: Plugins = "Plugins" or Zero,
        labels: Vec<String> = "Labels" or Zero,
        security_options: Vec<String> = "SecurityOptions" or Zero,
        generic_resources: Vec<GenericResource> = "GenericResources" or Null,
        /// Where the engine takes the subnets of its networks from. Empty unless the administrator has set them.
        default_address_pools: Vec<AddressPool> = "DefaultAddressPools",
        swarm: SwarmInfoView = "Swarm" or Zero,
        warnings: Vec<String> = "Warnings" or Zero,
        /// Our extension.
        swarm_data_dir: String = "SwarmDataDir",
        /// Our extension.
        container_engine: Option<EngineView> = "ContainerEngine",
    }

    /// An entry of dockerd's setting `default-address-pools`.
    pub struct AddressPool {
        base: String = "Base" or Zero,
        /// The prefix length of the subnets.
        size: i64 = "Size" or Zero,
    }

    /// The drivers and plugins of an engine.
    pub struct Plugins {
        volume: Vec<String> = "Volume" or Zero,
        network: Vec<String> = "Network" or Zero,
        authorization: Vec<String> = "Authorization" or Null,
        log: Vec<String> = "Log" or Zero,
    }

    /// The container engine behind our daemon.
    pub struct EngineView {
        name: String = "Name" or Zero,
        version: String = "Version" or Zero,
        api_version: String = "ApiVersion" or Zero,
        socket: String = "Socket" or Zero,
        error: String = "Error" or Zero,
    }

    /// A daemon's part in a swarm.
    pub struct SwarmInfoView {
        node_id: String = "NodeID" or Zero,
        node_addr: String = "NodeAddr" or Zero,
        local_node_state: String = "LocalNodeState" or Zero,
        control_available: bool = "ControlAvailable" or Zero,
        error: String = "Error" or Zero,
        remote_managers: Vec<RemoteManagerView> = "RemoteManagers" or Null,
        nodes: usize = "Nodes",
        managers: usize = "Managers",
        cluster: Option<SwarmView> = "Cluster",
    }

    /// A manager that a node knows.
    pub struct RemoteManagerView {
        node_id: String = "NodeID" or Zero,
        addr: String = "Addr" or Zero,
    }

    /// The response to `GET /version`.
    pub struct SystemVersion {
        platform: ComponentView = "Platform" or Zero,
        components: Vec<ComponentView> = "Components" or Zero,
        version: String = "Version" or Zero,
        api_version: String = "ApiVersion" or Zero,
        min_api_version: String = "MinAPIVersion" or Zero,
        git_commit: String = "GitCommit" or Zero,
        go_version: String = "GoVersion" or Zero,
        os: String = "Os" or Zero,
        arch: String = "Arch" or Zero,
        kernel_version: String = "KernelVersion" or Zero,
        build_time: String = "BuildTime" or Zero,
    }

    /// A product, or one of its programs.
    pub struct ComponentView {
        name: String = "Name" or Zero,
        version: Option<String> = "Version",
        details: Extra = "Details",
    }

    /// A line of `GET /events`.
    pub struct Event {
        kind: String = "Type" or Zero,
        action: String = "Action" or Zero,
        actor: Actor = "Actor" or Zero,
        scope: String = "scope" or Zero,
        time: i64 = "time" or Zero,
        time_nano: i64 = "timeNano" or Zero,
        /// Older clients expect this and the next two in the events of containers.
        status: String = "status",
        id: String = "id",
        from: String = "from",
    }

    /// The object that an event is about.
    pub struct Actor {
        id: String = "ID" or Zero,
        /// Its name and other details, together with a container's labels.
        attributes: Labels = "Attributes" or Zero,
    }
}

impl SystemInfo {
    /// Why the Docker that has given this answer cannot run tasks, and what to do about it.
    #[must_use]
    pub fn incompatibility(&self) -> Option<&'static str> {
        let has_option = |name| self.security_options.iter().any(|option| option == name);
        let is_sandboxed = ["runsc", "kata"]
            .iter()
            .any(|name| self.default_runtime.contains(name));

        // A pause container has to mount our files, and to enter a network namespace of ours.
        Some(if has_option("name=userns") {
            "dockerd runs with the setting userns-remap, under which its containers cannot join the swarm's \
             networks; use a Docker without it"
        } else if has_option("name=rootless") {
            "dockerd is rootless, so its containers cannot join the swarm's networks; use a Docker that runs as root"
        } else if self.docker_root_dir.starts_with("/var/snap/")
            || self.operating_system.starts_with("Ubuntu Core")
        {
            "Docker is installed as a snap, which cannot see the files that tasks need; copy its volumes, and \
             replace it with the package docker.io or docker-ce"
        } else if self.operating_system == "Docker Desktop" {
            "Docker Desktop runs its containers in a virtual machine, where they cannot join the swarm's networks; \
             use the package docker.io or docker-ce"
        } else if is_sandboxed {
            "Docker's default runtime cannot join the network namespaces of tasks; set default-runtime to runc"
        } else {
            return None;
        })
    }
}

impl AddressPool {
    /// The pool's subnets in ascending order. A pool for IPv6 has none.
    pub fn ipv4_subnets(&self) -> impl Iterator<Item = Ipv4Net> + use<> {
        let base = self.base.parse::<Ipv4Net>().ok();
        let size = u8::try_from(self.size).ok();
        base.zip(size)
            .and_then(|(base, size)| base.subnets(size).ok())
            .into_iter()
            .flatten()
    }
}

impl SwarmInfoView {
    /// Whether the daemon belongs to a swarm, even if it is locked or has failed.
    pub fn is_member(&self) -> bool {
        !matches!(self.local_node_state.as_str(), "" | "inactive")
    }
}
