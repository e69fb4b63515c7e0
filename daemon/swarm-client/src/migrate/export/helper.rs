//! The short-lived task through which secrets are read.
//!
//! The task itself only sleeps. Its files are read with `exec`, whose output no log driver sees.

use std::path::{Path, PathBuf};
use std::time::Duration;

use swarm_api::{ContainerSummary, CreateResponse, Created, ExecConfig, ExecStart, Image};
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
    /// Prints the file, or sleeps.
    ///
    /// # Errors
    ///
    /// The file cannot be read.
    pub fn run(&self) -> Result<(), MigrateError> {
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

        let (archive, mut command) =
            helper_image::build().map_err(MigrateError::file(Path::new("/proc/self/exe")))?;
        command.extend(["migrate", "helper"].map(str::to_owned));
        Ok(Self {
            swarm,
            engine,
            node,
            image: import_image(engine, archive).await?,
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
        let mut command = self.command.clone();
        command.push(format!("/run/secrets/{target}"));
        let request = ExecConfig {
            cmd: command,
            attach_stdout: true,
            ..ExecConfig::default()
        };
        let exec: Created = self
            .engine
            .post_as(&format!("/containers/{container}/exec"), &request)
            .await?;
        let path = format!("/exec/{}/start", exec.id);
        let stream = self
            .engine
            .post_for_bytes(&path, &ExecStart::default())
            .await?;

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
        found(engine.delete(&format!("/containers/{NAME}")).await)?;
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
