//! Builds the request that creates a task's container.

pub(super) mod mounts;

use swarm_api::{ContainerConfig, HostConfig, LogConfig, SystemInfo};
use swarm_state::spec::{ContainerSpec, HealthCheck, Resources};

use self::mounts::HostMounts;
use super::{
    discovery::Engine,
    options::{seccomp_profile, security_options},
    shared::Shared,
    task::Task,
};
use crate::{
    launch::LaunchSpec,
    process::system_error,
    task_runtime::{RuntimeError, engine_error},
};

/// Everything that the request depends on.
pub(super) struct CreateRequest<'a> {
    pub(super) shared: &'a Shared,
    pub(super) engine: &'a Engine,
    pub(super) launch: &'a LaunchSpec,
    pub(super) container: &'a ContainerSpec,
    pub(super) task: &'a Task,
    /// The sources of the bind mounts that get the swarm's API instead.
    pub(super) api_sources: &'a [String],
}

impl CreateRequest<'_> {
    /// Builds the request, creating any volumes that the container needs along the way.
    pub(super) async fn build(&self) -> Result<ContainerConfig, RuntimeError> {
        Ok(ContainerConfig {
            host_config: self.host_config().await?,
            ..self.config()
        })
    }

    fn config(&self) -> ContainerConfig {
        let launch = self.launch;
        let container = self.container;

        let mut labels = launch.labels.clone();
        labels.remove(super::shared::ROLE_LABEL);
        labels.append(&mut self.shared.labels(&launch.task));

        // Pass the grace period on for when the engine stops the container itself, during its shutdown.
        let grace = container.stop_grace_period().duration().as_secs();

        // Docker uses the pause container's hostname and rejects one given here.
        let hostname = if self.engine.is_podman() {
            fixed_hostname(launch)
        } else {
            None
        };

        // The node runs health checks itself, because Podman cannot without systemd.
        let mut health_check = HealthCheck::default();
        health_check.test = vec!["NONE".to_owned()];
        ContainerConfig {
            image: launch.image.clone(),
            entrypoint: launch.command.clone(),
            cmd: launch.args.clone(),
            env: launch.env.clone(),
            working_dir: launch.dir.clone().unwrap_or_default(),
            user: launch.user.clone(),
            hostname: hostname.unwrap_or_default().to_owned(),
            labels,
            tty: container.tty,
            open_stdin: container.open_stdin,
            stop_signal: container.stop_signal.clone(),
            stop_timeout: grace.try_into().ok(),
            health_check: Some(health_check),
            ..ContainerConfig::default()
        }
    }

    async fn host_config(&self) -> Result<HostConfig, RuntimeError> {
        let container = self.container.clone();
        let resources = self.launch.spec.resources.clone().unwrap_or_default();
        let cores = self.cores(&resources).await?;
        let HostMounts {
            mounts,
            binds,
            tmpfs,
        } = HostMounts::create(self).await?;

        Ok(HostConfig {
            mounts,
            binds,
            tmpfs,
            group_add: container.groups,
            readonly_rootfs: container.read_only,
            init: container.init,
            sysctls: container.sysctls,
            cap_add: container.capability_add,
            cap_drop: container.capability_drop,
            ulimits: container.ulimits,
            oom_score_adj: container.oom_score_adj,
            security_opt: self.security_options().await?,
            log_config: self.log_config(),
            ..limits(resources, cores)
        })
    }

    async fn security_options(&self) -> Result<Vec<String>, RuntimeError> {
        let privileges = self.container.privileges.clone().unwrap_or_default();
        let mut options = security_options(&privileges);
        let Some(profile) = seccomp_profile(&privileges) else {
            return Ok(options);
        };

        // Docker expects the profile inline, while Podman expects a path.
        if self.engine.is_podman() {
            let path = self.task.dir.path().join("seccomp.json");
            let written = swarm_io::files::save(&path, &profile).await;
            written.map_err(system_error("seccomp profile"))?;
            options.push(format!("seccomp={}", path.display()));
        } else {
            options.push(format!("seccomp={profile}"));
        }
        Ok(options)
    }

    fn log_config(&self) -> LogConfig {
        let driver = self.launch.spec.log_driver.clone().unwrap_or_default();

        // Podman has only one driver that writes a file.
        let name = match driver.name.as_str() {
            "local" if self.engine.is_podman() => "json-file",
            name => name,
        };
        LogConfig {
            driver: name.to_owned(),
            options: driver.options,
            ..LogConfig::default()
        }
    }

    /// The engine's CPU count, for capping the limit. The request is skipped if the limit is at
    /// most one CPU.
    async fn cores(&self, resources: &Resources) -> Result<i64, RuntimeError> {
        if resources
            .limits
            .as_ref()
            .is_none_or(|limits| limits.nano_cpus <= ONE_CORE)
        {
            return Ok(1);
        }
        let host = self.engine.client.get("/info").parse::<SystemInfo>().await;
        Ok(host.map_err(engine_error("count the processors"))?.cpus)
    }
}

/// The task's hostname, or `None` to let it default to the short container id.
pub(super) fn fixed_hostname(launch: &LaunchSpec) -> Option<&str> {
    let spec = launch.spec.container_spec.as_ref();
    let is_specified = spec.is_some_and(|spec| !spec.hostname.is_empty());
    (is_specified || launch.host_network).then_some(&launch.hostname)
}

fn limits(resources: Resources, cores: i64) -> HostConfig {
    let limits = resources.limits.unwrap_or_default();

    // The engine's limit is for memory and swap together.
    let memory_and_swap = resources.swap_bytes.map(|swap| match swap {
        -1 => -1,
        _ => limits.memory_bytes.saturating_add(swap),
    });

    HostConfig {
        memory: limits.memory_bytes,
        memory_swap: memory_and_swap.unwrap_or(0),
        memory_swappiness: resources.memory_swappiness.filter(|value| *value >= 0),
        // Docker rejects a limit above the CPU count.
        nano_cpus: limits.nano_cpus.min(cores.saturating_mul(ONE_CORE)),
        pids_limit: Some(limits.pids).filter(|pids| *pids > 0),
        ..HostConfig::default()
    }
}

const ONE_CORE: i64 = 1_000_000_000;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn swap_is_added_to_memory_and_the_cpu_limit_is_lowered() {
        let resources = json!({
            "Limits": {"NanoCPUs": 64 * ONE_CORE, "MemoryBytes": 100, "Pids": 7},
            "SwapBytes": 20,
            "MemorySwappiness": -1,
        });
        let limits = limits(serde_json::from_value(resources).unwrap(), 2);

        let expected =
            json!({"NanoCpus": 2 * ONE_CORE, "Memory": 100, "MemorySwap": 120, "PidsLimit": 7});
        assert_eq!(limits, serde_json::from_value(expected).unwrap());
    }
}
