//! The short-lived task or container through which secrets and firewalls are read.
//!
//! The task itself only sleeps. Its files are read with `exec`, whose output no log driver sees.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use swarm_api::{ContainerSummary, CreateResponse, Created, ExecConfig, ExecStart, Image};
use swarm_node::unstable::{check_docker_bridge_rules, check_mesh_ports};
use swarm_state::object::TaskState;
use swarm_state::spec::{
    ConfigReference, ContainerSpec, Labels, NodeRole, Placement, RestartCondition, RestartPolicy,
    SecretReference, ServiceMode, ServiceSpec, TaskSpec,
};

use super::helper_image;
use crate::api::{ApiError, Client, filters};
use crate::migrate::error::MigrateError;
use crate::migrate::snapshot::Node;
use crate::migrate::swarm::{MAX_POLLS, Swarm, found, pause};
use crate::out;

/// Runs inside the helper task of an export
#[derive(Debug, clap::Args)]
pub struct HelperArgs {
    /// The file to print; without one, the command sleeps
    file: Option<PathBuf>,
    /// Prints the findings about the firewall instead
    #[arg(long, conflicts_with = "file")]
    firewall: bool,
}

/// The texts of the findings about one host's firewall.
#[derive(Deserialize, Serialize)]
pub(super) struct FirewallFindings {
    pub(super) bridge_rules: Option<String>,
    pub(super) mesh_ports: Option<String>,
}

/// A node that has the helper's image.
pub(super) struct Helper<'a> {
    swarm: &'a Swarm,
    engine: &'a Client,
    node: &'a Node,
    /// The image's ID, which unlike a name is never looked up in a registry.
    image: String,
    command: Vec<String>,
}

impl HelperArgs {
    /// Prints the file or the findings, or sleeps.
    ///
    /// # Errors
    ///
    /// The file or the firewall cannot be read.
    pub fn run(&self) -> Result<(), MigrateError> {
        if self.firewall {
            let findings = FirewallFindings::read().map_err(|error| failure(&error.to_string()))?;
            out::line(serde_json::json!(findings));
            return Ok(());
        }

        match &self.file {
            Some(path) => out::bytes(
                false,
                &std::fs::read(path).map_err(MigrateError::file(path))?,
            ),
            None => std::thread::sleep(LIFETIME),
        }
        Ok(())
    }
}

impl FirewallFindings {
    /// Examines the firewall of this process's network namespace.
    pub(super) fn read() -> io::Result<Self> {
        Ok(Self {
            bridge_rules: check_docker_bridge_rules()?
                .as_ref()
                .map(ToString::to_string),
            mesh_ports: check_mesh_ports()?.as_ref().map(ToString::to_string),
        })
    }
}

impl<'a> Helper<'a> {
    pub(super) async fn install(swarm: &'a Swarm, nodes: &'a [Node]) -> Result<Self, MigrateError> {
        // Prefer a manager, which has all secrets anyway.
        let candidate = nodes
            .iter()
            .filter(|node| node.is_active())
            .filter_map(|node| Some((node, swarm.engines.get(&node.host)?)))
            .min_by_key(|(node, _)| node.spec.role != NodeRole::Manager);
        let Some((node, engine)) = candidate else {
            return Err(failure(
                "this manager is drained or paused; reach an active node with --node",
            ));
        };

        let (image, command) = install_image(engine).await?;
        Ok(Self {
            swarm,
            engine,
            node,
            image,
            command,
        })
    }

    /// Starts a task with these references, and returns its container.
    pub(super) async fn start(
        &self,
        suffix: &str,
        secrets: &[SecretReference],
        configs: &[ConfigReference],
    ) -> Result<String, MigrateError> {
        let mut container = ContainerSpec::default();
        container.image = self.image.clone();
        container.command = self.command.clone();
        container.labels = labels();
        container.stop_signal = "SIGKILL".to_owned();
        container.secrets = secrets.to_vec();
        container.configs = configs.to_vec();

        let mut restart_policy = RestartPolicy::default();
        restart_policy.condition = Some(RestartCondition::None);
        let mut placement = Placement::default();
        placement.constraints = vec![format!("node.id=={}", self.node.id)];

        let mut task_spec = TaskSpec::default();
        task_spec.container_spec = Some(container);
        task_spec.restart_policy = Some(restart_policy);
        task_spec.placement = Some(placement);

        let spec = ServiceSpec {
            name: format!("{NAME}-{suffix}"),
            labels: labels(),
            task_template: task_spec,
            mode: ServiceMode::replicated(1),
            ..ServiceSpec::default()
        };
        let service: CreateResponse = self.swarm.client.post_as("/services/create", &spec).await?;

        for _ in 0..MAX_POLLS {
            for task in self.swarm.tasks(&[("service", &service.id)]).await? {
                if task.status.state == TaskState::Running {
                    return Ok(task.container_id().to_owned());
                }
                if matches!(task.status.state, TaskState::Failed | TaskState::Rejected) {
                    return Err(failure(&task.status.err));
                }
            }
            pause().await;
        }
        Err(failure("it has not started within two minutes"))
    }

    pub(super) async fn read_secret(
        &self,
        container: &str,
        target: &str,
    ) -> Result<Vec<u8>, ApiError> {
        let path = format!("/run/secrets/{target}");
        exec(self.engine, container, &self.command, &path).await
    }
}

/// Makes this program the helper's image. Returns its ID, and the helper's command.
pub(super) async fn install_image(engine: &Client) -> Result<(String, Vec<String>), MigrateError> {
    let (archive, mut command) =
        helper_image::build().map_err(MigrateError::file(Path::new("/proc/self/exe")))?;
    command.extend(["migrate", "helper"].map(str::to_owned));

    Ok((import_image(engine, archive).await?, command))
}

/// Runs the helper's command with one argument in its container, and returns the output.
pub(super) async fn exec(
    engine: &Client,
    container: &str,
    command: &[String],
    argument: &str,
) -> Result<Vec<u8>, ApiError> {
    let request = ExecConfig {
        cmd: [command, &[argument.to_owned()]].concat(),
        attach_stdout: true,
        ..ExecConfig::default()
    };
    let exec: Created = engine
        .post_as(&format!("/containers/{container}/exec"), &request)
        .await?;
    let path = format!("/exec/{}/start", exec.id);
    let stream = engine.post_for_bytes(&path, &ExecStart::default()).await?;

    // Each frame begins with its stream number and length.
    let mut content = Vec::new();
    let mut rest = &*stream;
    while let Some((&[_, _, _, _, len @ ..], after)) = rest.split_first_chunk::<8>()
        && let Some((frame, after)) = after.split_at_checked(u32::from_be_bytes(len) as usize)
    {
        content.extend_from_slice(frame);
        rest = after;
    }
    Ok(content)
}

/// Makes a root file system the helper's image, and returns its ID.
pub(super) async fn import_image(engine: &Client, archive: Vec<u8>) -> Result<String, ApiError> {
    engine
        .post_bytes(&format!("/images/create?fromSrc=-&repo={NAME}"), archive)
        .await?;
    let image: Image = engine.get_as(&format!("/images/{NAME}/json")).await?;
    Ok(image.id)
}

/// Removes the services, secrets, containers and images of all helpers.
pub(super) async fn clean_up(swarm: &Swarm) -> Result<(), MigrateError> {
    let filter = [("label", NAME)];
    for service in swarm.services(&filter).await? {
        let path = format!("/services/{}", service.id);
        found(swarm.client.delete(&path).await)?;
    }
    for secret in swarm.secrets(&filter).await? {
        let path = format!("/secrets/{}", secret.id);
        found(swarm.client.delete(&path).await)?;
    }

    // The image is in use until the node has removed the containers.
    let containers = format!("/containers/json?all=1&{}", filters(&filter));
    for engine in swarm.engines.values() {
        if engine.get(&format!("/images/{NAME}/json")).await.is_err() {
            continue;
        }
        found(engine.delete(&format!("/containers/{NAME}?force=1")).await)?;
        for _ in 0..MAX_POLLS {
            let left: Vec<ContainerSummary> = engine.get_as(&containers).await?;
            if left.is_empty() {
                break;
            }
            pause().await;
        }
        found(engine.delete(&format!("/images/{NAME}?force=1")).await)?;
    }
    Ok(())
}

pub(super) fn failure(reason: &str) -> MigrateError {
    MigrateError::Helper {
        reason: reason.to_owned(),
    }
}

/// The labels by which [`clean_up`] finds an object.
pub(super) fn labels() -> Labels {
    Labels::from([(NAME.to_owned(), String::new())])
}

/// The name of the image and of the one standalone container, and the label of everything else.
pub(super) const NAME: &str = "swarm-bin-migration-helper";
/// Ends the task if the export is killed.
const LIFETIME: Duration = Duration::from_secs(15 * 60);
