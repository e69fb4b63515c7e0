//! The short-lived task through which secrets are read.
//!
//! The task itself only sleeps. Its files are read with `exec`, whose output no log driver sees.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};

use super::helper_image;
use crate::api::{ApiError, Client, filters, items, text};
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
            .filter(|node| node.is_ready && text(&node.spec, "/Availability") == "active")
            .filter_map(|node| Some((node, swarm.engines.get(&node.host)?)))
            .min_by_key(|(node, _)| text(&node.spec, "/Role") != "manager");
        let Some((node, engine)) = candidate else {
            return Err(failure(
                "this manager is drained or paused; reach an active node with --node",
            ));
        };

        let (archive, mut command) =
            helper_image::build().map_err(MigrateError::file(Path::new("/proc/self/exe")))?;
        command.extend(["migrate", "helper"].map(str::to_owned));
        engine
            .post_bytes(&format!("/images/create?fromSrc=-&repo={NAME}"), archive)
            .await?;
        let image = engine.get(&format!("/images/{NAME}/json")).await?;
        let image = text(&image, "/Id").to_owned();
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
        secrets: &[Value],
        configs: &[Value],
    ) -> Result<String, MigrateError> {
        let spec = json!({
            "Name": format!("{NAME}-{suffix}"),
            "Labels": {NAME: ""},
            "TaskTemplate": {
                "ContainerSpec": {
                    "Image": self.image,
                    "Command": self.command,
                    "Labels": {NAME: ""},
                    "StopSignal": "SIGKILL",
                    "Secrets": secrets,
                    "Configs": configs,
                },
                "RestartPolicy": {"Condition": "none"},
                "Placement": {"Constraints": [format!("node.id=={}", self.node.id)]},
            },
        });
        let service = self.swarm.client.post("/services/create", &spec).await?;

        for _ in 0..MAX_POLLS {
            for task in self
                .swarm
                .list("/tasks", &[("service", text(&service, "/ID"))])
                .await?
            {
                match text(&task, "/Status/State") {
                    "running" => {
                        return Ok(text(&task, "/Status/ContainerStatus/ContainerID").to_owned());
                    }
                    "failed" | "rejected" => return Err(failure(text(&task, "/Status/Err"))),
                    _ => {}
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
        let request = json!({"Cmd": command, "AttachStdout": true});
        let exec = self
            .engine
            .post(&format!("/containers/{container}/exec"), &request)
            .await?;
        let path = format!("/exec/{}/start", text(&exec, "/Id"));
        let stream = self.engine.post_for_bytes(&path, &json!({})).await?;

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

/// Removes the services, secrets, containers and images of all helpers.
pub(super) async fn clean_up(swarm: &Swarm) -> Result<(), MigrateError> {
    let filter = [("label", NAME)];
    for path in ["/services", "/secrets"] {
        for object in swarm.list(path, &filter).await? {
            found(
                swarm
                    .client
                    .delete(&format!("{path}/{}", text(&object, "/ID")))
                    .await,
            )?;
        }
    }

    // The image is in use until the node has removed the containers.
    let containers = format!("/containers/json?all=1&{}", filters(&filter));
    for engine in swarm.engines.values() {
        if engine.get(&format!("/images/{NAME}/json")).await.is_err() {
            continue;
        }
        for _ in 0..MAX_POLLS {
            if items(&engine.get(&containers).await?, "").is_empty() {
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

/// The name of the image, and the label of everything else.
pub(super) const NAME: &str = "swarm-bin-migration-helper";
/// Ends the task if the export is killed.
const LIFETIME: Duration = Duration::from_secs(15 * 60);
