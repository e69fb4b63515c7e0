//! Decides when an image is pulled, and remembers which images this node has pulled.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Mutex,
    time::Duration,
};

use serde::Deserialize;
use swarm_io::{
    engine::{Client, EngineError},
    files::{self, LoadError},
};
use swarm_state::spec::{HealthCheck, RegistryAuth};
use tokio::time::Instant;

use super::{pull::Pulls, reference::Reference, shared::lock};
use crate::task_runtime::{RuntimeError, engine_error};

#[derive(Debug)]
pub(super) struct Images {
    pulls: Pulls,
    /// The file that lists the images pulled by this node.
    record: PathBuf,
    /// Images that recently failed to pull, with the time until which optional pulls are skipped.
    failed: Mutex<BTreeMap<String, Instant>>,
}

/// An image that a task needs.
pub(super) struct ImageRequest<'a> {
    pub(super) client: &'a Client,
    pub(super) image: &'a str,
    pub(super) auth: Option<&'a RegistryAuth>,
    /// Whether a built-in stand-in can run instead.
    pub(super) has_stand_in: bool,
    pub(super) progress: &'a (dyn Fn(String) + Sync),
}

/// The part of `GET /images/NAME/json` that the runtime needs.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Image {
    id: String,
    repo_tags: Option<Vec<String>>,
    repo_digests: Option<Vec<String>>,
    config: Option<ImageConfig>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ImageConfig {
    healthcheck: Option<HealthCheck>,
}

impl Image {
    pub(super) fn health_check(self) -> Option<HealthCheck> {
        self.config?.healthcheck
    }

    fn has_tag(&self) -> bool {
        self.repo_tags
            .iter()
            .flatten()
            .any(|tag| !tag.contains('@'))
    }

    /// Returns `false` for an image that was built or loaded locally and never pushed.
    fn is_from_registry(&self) -> bool {
        self.repo_digests.iter().flatten().next().is_some()
    }
}

impl Images {
    pub(super) fn new(record: PathBuf) -> Self {
        Self {
            pulls: Pulls::default(),
            record,
            failed: Mutex::default(),
        }
    }

    /// Returns the image, pulling it first if a registry may have a newer version.
    pub(super) async fn get(&self, request: &ImageRequest<'_>) -> Result<Image, RuntimeError> {
        let ImageRequest { client, image, .. } = *request;
        let reference = Reference::parse(image);

        let local = inspect(client, image)
            .await
            .map_err(engine_error(INSPECT))?;

        // A digest or an id always names the same content, and a locally built image has no
        // registry to ask. Only a tag from a registry can be out of date.
        let local = match local {
            Some(local) if reference.digest.is_some() || reference.is_id() => return Ok(local),
            Some(local) if !local.is_from_registry() => return Ok(local),
            local => local,
        };

        // If the pull fails, a possibly outdated local copy is better than no task.
        let is_optional = local.is_some() || request.has_stand_in;
        if let Err(reason) = self.pull(request, is_optional).await {
            let image = image.to_owned();
            return local.ok_or(RuntimeError::Pull { image, reason });
        }

        let Some(pulled) = inspect(client, image)
            .await
            .map_err(engine_error(INSPECT))?
        else {
            let image = image.to_owned();
            return Err(RuntimeError::NoSuchImage { image });
        };

        let image = image.to_owned();
        let pulled_id = pulled.id.clone();
        self.change_record(move |record| match local {
            None => record.extend([image]),
            // The tag has moved, so track the old image by its id.
            Some(old) if old.id != pulled_id && record.contains(&image) => record.extend([old.id]),
            Some(_) => {}
        })
        .await;
        Ok(pulled)
    }

    /// The images that exist only because this node pulled them. Empty if the record is unreadable,
    /// so that nothing is removed by mistake.
    pub(super) async fn pulled(&self) -> BTreeSet<String> {
        files::with(&self.record, read_record)
            .await
            .unwrap_or_default()
    }

    /// Removes an image that we pulled, unless a container is using it.
    pub(super) async fn remove(&self, client: &Client, image: &str) -> Result<(), EngineError> {
        if !self.pulled().await.contains(image) {
            return Ok(());
        }

        // If an image that we pulled by digest has since been tagged, the user has adopted it.
        let reference = Reference::parse(image);
        let was_untagged = reference.digest.is_some() || reference.is_id();
        let local = inspect(client, image).await?;
        if local.is_some_and(|local| !(was_untagged && local.has_tag())) {
            let path = format!("/images/{}", reference.local_name());
            client.delete(&path).send().await?;
        }

        let image = image.to_owned();
        self.change_record(move |record| record.retain(|name| *name != image))
            .await;
        Ok(())
    }

    /// Pulls an image. If the task can run without the pull, this gives up quickly on an
    /// unreachable registry.
    async fn pull(&self, request: &ImageRequest<'_>, is_optional: bool) -> Result<(), String> {
        let image = request.image;
        lock(&self.failed).retain(|_, until| *until > Instant::now());
        if is_optional && lock(&self.failed).contains_key(image) {
            return Err("a recent pull has failed".to_owned());
        }

        let pull = self.pulls.join(request.client, image, request.auth);
        let patience = is_optional.then_some(PATIENCE);
        let result = pull.finish(patience, request.progress).await;

        lock(&self.failed).remove(image);
        if let Err(reason) = &result {
            tracing::warn!(image, reason, "cannot pull an image");
            let pause = if request.has_stand_in {
                STAND_IN_PAUSE
            } else {
                LOCAL_COPY_PAUSE
            };
            lock(&self.failed).insert(image.to_owned(), Instant::now() + pause);
        }
        result
    }

    async fn change_record(&self, change: impl FnOnce(&mut BTreeSet<String>) + Send + 'static) {
        let changed = files::with(&self.record, |path| {
            let before = read_record(path).map_err(std::io::Error::other)?;
            let mut record = before.clone();
            change(&mut record);
            if record == before {
                return Ok(());
            }

            let lines: String = record.iter().map(|image| format!("{image}\n")).collect();
            files::sync::replace(path, lines.as_bytes(), 0o600)
        });

        // At worst, an unrecorded image is never cleaned up.
        if let Err(error) = changed.await {
            tracing::warn!(%error, "cannot record the pulled images");
        }
    }
}

/// Reads the record, ignoring a truncated last line, which could spell the name of a different image.
fn read_record(path: &Path) -> Result<BTreeSet<String>, LoadError> {
    let bytes = files::sync::read(path)?.unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let complete = text
        .split_inclusive('\n')
        .filter_map(|line| line.strip_suffix('\n'));
    Ok(complete.map(str::to_owned).collect())
}

async fn inspect(client: &Client, image: &str) -> Result<Option<Image>, EngineError> {
    client.get(&format!("/images/{image}/json")).find().await
}

const INSPECT: &str = "inspect the image";

/// How long an optional pull waits for the registry's first response.
const PATIENCE: Duration = Duration::from_secs(4);
const LOCAL_COPY_PAUSE: Duration = Duration::from_secs(60);
const STAND_IN_PAUSE: Duration = Duration::from_secs(600);
