//! The description of this node that `docker node inspect` shows.

use std::future::pending;

use ipnet::Ipv4Net;
use swarm_state::spec::{
    ContainerEngine, EngineDescription, EnginePlugin, GenericResource, Labels, NodeDescription,
    Platform, ResourceLimits,
};

use crate::config::NodeConfig;
#[cfg(feature = "unstable")]
use crate::runtime::{NameDefaults, RuntimeError};

impl NodeConfig {
    /// Host name, platform, resources and version.
    pub(crate) fn description(&self) -> NodeDescription {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let nano_cpus = i64::try_from(cores)
            .unwrap_or(1)
            .saturating_mul(1_000_000_000);

        let mut platform = Platform::default();
        platform.architecture = std::env::consts::ARCH.to_owned(); // as `uname -m`
        platform.os = "linux".to_owned();
        let mut resources = ResourceLimits::default();
        resources.nano_cpus = nano_cpus;
        resources.memory_bytes = total_memory().unwrap_or(0);
        resources.generic_resources = self.generic_resources();
        NodeDescription {
            hostname: self.hostname.clone(),
            platform,
            resources,
            engine: EngineDescription {
                engine_version: self.version.clone(),
                labels: self.engine_labels(),
                // Portainer's node page requires this list.
                plugins: vec![plugin("Log", "local"), plugin("Network", "overlay")],
            },
            container_engine: self.container_engine(),
            has_no_runtime: !self.has_runtime(),
            ..NodeDescription::default()
        }
    }
}

#[cfg(feature = "unstable")]
impl NodeConfig {
    pub(crate) const fn has_runtime(&self) -> bool {
        self.runtime.is_some()
    }

    pub(crate) fn container_engine(&self) -> Option<ContainerEngine> {
        let engine = self.runtime.as_ref()?.engine()?;
        Some(ContainerEngine {
            name: engine.name,
            version: engine.version,
            failure: engine.failure.or(engine.incompatibility),
        })
    }

    /// The subnets that the engine's administrator has set aside for containers, in order.
    pub(crate) fn engine_subnets(&self) -> impl Iterator<Item = Ipv4Net> {
        let engine = self.runtime.as_ref().and_then(|runtime| runtime.engine());
        let pools = engine
            .map(|engine| engine.address_pools)
            .unwrap_or_default();
        pools.into_iter().flat_map(|pool| pool.ipv4_subnets())
    }

    fn generic_resources(&self) -> Vec<GenericResource> {
        let engine = self.runtime.as_ref().and_then(|runtime| runtime.engine());
        engine
            .map(|engine| engine.generic_resources)
            .unwrap_or_default()
    }

    fn engine_labels(&self) -> Labels {
        let engine = self.runtime.as_ref().and_then(|runtime| runtime.engine());
        engine.map(|engine| engine.labels).unwrap_or_default()
    }

    /// Returns the engine's name resolution defaults. DNS servers configured on the node take precedence.
    pub(crate) async fn name_defaults(&self) -> Result<NameDefaults, RuntimeError> {
        let Some(runtime) = &self.runtime else {
            return Ok(NameDefaults::default());
        };

        let mut defaults = runtime.name_defaults().await?;
        if self.upstream_dns.is_some() {
            defaults.servers.clear();
        }
        Ok(defaults)
    }

    /// Waits for the container engine's status to change. The baseline is taken at the call, not at the first poll.
    pub(crate) fn engine_changed(&self) -> impl Future<Output = ()> {
        let known = self
            .runtime
            .as_ref()
            .map(|runtime| (runtime, runtime.engine()));
        async move {
            match known {
                Some((runtime, engine)) => runtime.engine_changed(engine.as_ref()).await,
                None => pending().await,
            }
        }
    }
}

#[cfg(not(feature = "unstable"))]
impl NodeConfig {
    pub(crate) const fn has_runtime(&self) -> bool {
        false
    }

    pub(crate) const fn container_engine(&self) -> Option<ContainerEngine> {
        None
    }

    pub(crate) fn engine_subnets(&self) -> impl Iterator<Item = Ipv4Net> {
        std::iter::empty()
    }

    const fn generic_resources(&self) -> Vec<GenericResource> {
        Vec::new()
    }

    const fn engine_labels(&self) -> Labels {
        Labels::new()
    }

    pub(crate) fn engine_changed(&self) -> impl Future<Output = ()> {
        pending()
    }
}

fn plugin(kind: &str, name: &str) -> EnginePlugin {
    EnginePlugin {
        kind: kind.to_owned(),
        name: name.to_owned(),
    }
}

/// Returns the host's total memory in bytes.
fn total_memory() -> Option<i64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let total = text
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))?;
    let digits = total.trim().strip_suffix("kB")?;
    let kibibytes: i64 = digits.trim().parse().ok()?;
    kibibytes.checked_mul(1024)
}
