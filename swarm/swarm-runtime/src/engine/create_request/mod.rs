//! Builds the request that creates a task's container.

pub(super) mod mounts;

use serde::Deserialize;
use serde_json::{Map, Value, json};

use self::mounts::HostMounts;
use super::{
    discovery::Engine,
    options::{Options, Resources, remove_nulls},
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
    pub(super) options: &'a Options,
    pub(super) task: &'a Task,
    /// The sources of the bind mounts that get the swarm's API instead.
    pub(super) api_sources: &'a [String],
}

/// The body of `POST /containers/create`.
pub(super) struct CreateBody {
    config: Map<String, Value>,
    host_config: Map<String, Value>,
}

impl CreateRequest<'_> {
    /// Builds the request, creating any volumes that the container needs along the way.
    pub(super) async fn build(&self) -> Result<CreateBody, RuntimeError> {
        let mut host_config = self.host_config(HostMounts::create(self).await?).await?;
        host_config.append(&mut limits(&self.options.resources, self.cores().await?));

        Ok(CreateBody {
            config: self.config(),
            host_config,
        })
    }

    fn config(&self) -> Map<String, Value> {
        let launch = self.launch;
        let container = &self.options.container;

        let mut labels = launch.labels.clone();
        labels.remove(super::shared::ROLE_LABEL);
        labels.append(&mut self.shared.labels(&launch.task));

        // Pass the grace period on for when the engine stops the container itself, during its shutdown.
        let spec = launch.spec.container_spec.as_ref();
        let grace = spec.map(|spec| spec.stop_grace_period().duration().as_secs());

        // Docker uses the pause container's hostname and rejects one given here.
        let hostname = if self.engine.is_podman() {
            fixed_hostname(launch)
        } else {
            None
        };

        fields(json!({
            "Image": launch.image,
            "Entrypoint": non_empty(&launch.command),
            "Cmd": non_empty(&launch.args),
            "Env": launch.env,
            "WorkingDir": launch.dir,
            "User": launch.user,
            "Hostname": hostname,
            "Labels": labels,
            "Tty": container.tty,
            "OpenStdin": container.open_stdin,
            "StopSignal": Some(&container.stop_signal).filter(|name| !name.is_empty()),
            "StopTimeout": grace,
            // The node runs health checks itself, because Podman cannot without systemd.
            "Healthcheck": {"Test": ["NONE"]},
        }))
    }

    async fn host_config(&self, mounts: HostMounts) -> Result<Map<String, Value>, RuntimeError> {
        let container = &self.options.container;
        let security_options = self.security_options().await?;
        Ok(fields(json!({
            "Mounts": mounts.mounts,
            "Binds": mounts.binds,
            "Tmpfs": mounts.tmpfs,
            "GroupAdd": container.groups,
            "ReadonlyRootfs": container.read_only,
            "Init": container.init,
            "Sysctls": container.sysctls,
            "CapAdd": container.capability_add,
            "CapDrop": container.capability_drop,
            "Ulimits": non_empty(&container.ulimits),
            "OomScoreAdj": container.oom_score_adj,
            "SecurityOpt": security_options,
            "LogConfig": self.log_config(),
        })))
    }

    async fn security_options(&self) -> Result<Vec<String>, RuntimeError> {
        let privileges = &self.options.container.privileges;
        let mut options = privileges.security_options();
        let Some(profile) = privileges.seccomp_profile() else {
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

    fn log_config(&self) -> Value {
        let driver = &self.options.log_driver;

        // Podman has only one driver that writes a file.
        let name = match driver.name.as_str() {
            "local" if self.engine.is_podman() => "json-file",
            name => name,
        };
        json!({"Type": name, "Config": driver.options})
    }

    /// The engine's CPU count, for capping the limit. The request is skipped if the limit is at
    /// most one CPU.
    async fn cores(&self) -> Result<i64, RuntimeError> {
        #[derive(Deserialize)]
        struct Host {
            #[serde(rename = "NCPU")]
            cores: i64,
        }

        if self.options.resources.limits.nano_cpus <= ONE_CORE {
            return Ok(1);
        }
        let host = self.engine.client.get("/info").parse::<Host>().await;
        Ok(host.map_err(engine_error("count the processors"))?.cores)
    }
}

impl CreateBody {
    /// Makes the container join the network namespace of another one.
    pub(super) fn set_network_of(&mut self, container: &str) {
        let mode = format!("container:{container}");
        self.host_config
            .insert("NetworkMode".to_owned(), mode.into());
    }
}

impl From<CreateBody> for Value {
    fn from(mut body: CreateBody) -> Self {
        let host_config = body.host_config.into();
        body.config.insert("HostConfig".to_owned(), host_config);
        body.config.into()
    }
}

/// The task's hostname, or `None` to let it default to the short container id.
pub(super) fn fixed_hostname(launch: &LaunchSpec) -> Option<&str> {
    let spec = launch.spec.container_spec.as_ref();
    let is_specified = spec.is_some_and(|spec| !spec.hostname.is_empty());
    (is_specified || launch.host_network).then_some(&launch.hostname)
}

fn limits(resources: &Resources, cores: i64) -> Map<String, Value> {
    let limits = &resources.limits;

    // The engine's limit is for memory and swap together.
    let memory_and_swap = resources.swap_bytes.map(|swap| match swap {
        -1 => -1,
        _ => limits.memory_bytes.saturating_add(swap),
    });

    fields(json!({
        "Memory": limits.memory_bytes,
        "MemorySwap": memory_and_swap,
        "MemorySwappiness": resources.memory_swappiness.filter(|value| *value >= 0),
        // Docker rejects a limit above the CPU count.
        "NanoCpus": limits.nano_cpus.min(cores.saturating_mul(ONE_CORE)),
        "PidsLimit": Some(limits.pids).filter(|pids| *pids > 0),
    }))
}

fn fields(mut object: Value) -> Map<String, Value> {
    remove_nulls(&mut object);
    object.as_object().cloned().unwrap_or_default()
}

/// Omits an empty list, which would override the image's or engine's default.
fn non_empty<T>(items: &[T]) -> Option<&[T]> {
    (!items.is_empty()).then_some(items)
}

const ONE_CORE: i64 = 1_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swap_is_added_to_memory_and_the_cpu_limit_is_lowered() {
        let resources = json!({
            "Limits": {"NanoCPUs": 64 * ONE_CORE, "MemoryBytes": 100, "Pids": 7},
            "SwapBytes": 20,
            "MemorySwappiness": -1,
        });
        let limits = limits(&serde_json::from_value(resources).unwrap(), 2);

        let expected =
            json!({"NanoCpus": 2 * ONE_CORE, "Memory": 100, "MemorySwap": 120, "PidsLimit": 7});
        assert_eq!(Value::from(limits), expected);
    }
}
