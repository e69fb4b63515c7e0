//! Decides when an image is pulled, and remembers which images this node has pulled.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Mutex,
    time::Duration,
};

use swarm_api::Image;
use swarm_io::is_new_failure;
use swarm_io::{
    engine::{Client, EngineError},
    files::{self, LoadError},
};
use swarm_state::spec::{ImageReference, RegistryAuth};
use tokio::time::{Instant, timeout_at};

use super::{
    pull::{PullError, Pulls},
    shared::lock,
};
use crate::task_runtime::{RuntimeError, engine_error};

#[derive(Debug)]
pub(super) struct Images {
    pulls: Pulls,
    /// The file that lists the images pulled by this node.
    record: PathBuf,
    /// The file that lists what each tag pointed to after its last pull, as `NAME ID`.
    tags: PathBuf,
    /// Images that recently failed to pull, with the time until which optional pulls are skipped.
    failed: Mutex<BTreeMap<String, Instant>>,
}

/// An image that a task needs.
pub(super) struct ImageRequest<'a> {
    pub(super) client: &'a Client,
    pub(super) is_podman: bool,
    pub(super) image: &'a str,
    pub(super) auth: Option<&'a RegistryAuth>,
    /// Whether a built-in stand-in can run instead.
    pub(super) has_stand_in: bool,
    pub(super) progress: &'a (dyn Fn(String) + Sync),
}

fn has_tag(image: &Image) -> bool {
    image.repo_tags.iter().any(|tag| !tag.contains('@'))
}

fn digests(image: &Image) -> BTreeSet<&str> {
    image
        .repo_digests
        .iter()
        .filter_map(|name| ImageReference::parse(name).digest)
        .collect()
}

impl Images {
    pub(super) fn new(data_dir: &Path) -> Self {
        Self {
            pulls: Pulls::default(),
            record: data_dir.join("pulled-images"),
            tags: data_dir.join("pulled-tags"),
            failed: Mutex::default(),
        }
    }

    /// Returns the image, pulling it first if a registry may have a newer version.
    pub(super) async fn get(&self, request: &ImageRequest<'_>) -> Result<Image, RuntimeError> {
        let ImageRequest { client, image, .. } = *request;
        let reference = ImageReference::parse(image);

        let local = inspect(client, image)
            .await
            .map_err(engine_error(INSPECT))?;

        // A digest or an id always names the same content, and a locally built image has no
        // registry to ask. Only a tag from a registry can be out of date.
        let local = match local {
            Some(local) if reference.digest.is_some() || reference.is_id() => return Ok(local),
            Some(local) if !self.is_from_registry(request, &local).await? => return Ok(local),
            local => local,
        };

        // If the pull fails, a possibly outdated local copy is better than no task.
        let is_optional = local.is_some() || request.has_stand_in;
        if let Err(error) = self.pull(request, is_optional).await {
            let reason = definite_failure(error)?;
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

        if reference.digest.is_none() {
            self.record_tag(reference, Some(&pulled.id)).await;
        }

        let image = image.to_owned();
        let pulled_id = pulled.id.clone();
        change_record(&self.record, move |record| match local {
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

        // The user has adopted an image that we pulled by digest by tagging it, and a tag by giving it
        // to another image.
        let reference = ImageReference::parse(image);
        let was_untagged = reference.digest.is_some() || reference.is_id();
        let pulled_id = self.last_pulled_id(reference).await;
        if let Some(local) = inspect(client, image).await?
            && !(was_untagged && has_tag(&local))
            && pulled_id.is_none_or(|id| id == local.id)
        {
            let path = format!("/images/{}", reference.local_name());
            client.delete(&path).send().await?;
        }

        let image = image.to_owned();
        change_record(&self.record, move |record| {
            record.retain(|name| *name != image)
        })
        .await;
        self.record_tag(reference, None).await;
        Ok(())
    }

    /// Returns `false` for an image that was built or loaded locally and never pushed.
    async fn is_from_registry(
        &self,
        request: &ImageRequest<'_>,
        local: &Image,
    ) -> Result<bool, RuntimeError> {
        // Docker's classic store only knows a digest from a pull or a push. Podman has one for every
        // image, and so does the containerd store, where it is also the ID.
        let digests = digests(local);
        if !request.is_podman && !digests.contains(local.id.as_str()) {
            return Ok(!digests.is_empty());
        }

        let reference = ImageReference::parse(request.image);
        if self.last_pulled_id(reference).await.as_ref() == Some(&local.id) {
            return Ok(true);
        }

        // Someone else may have pulled or pushed it. Pulling its digest tells whether the registry has
        // it, without downloading a layer or moving the tag.
        let deadline = Instant::now() + LOOKUP_TIMEOUT;
        for digest in digests {
            let pinned = format!("{}@{digest}", reference.repository);
            if self.has_failed_recently(&pinned) {
                continue;
            }

            let pull = self.pulls.join(request.client, &pinned, request.auth);
            if let Ok(result) = timeout_at(deadline, pull.finish(None, &|_| {})).await {
                let Err(error) = result else {
                    return Ok(true);
                };
                definite_failure(error)?;
            }
            lock(&self.failed).insert(pinned, Instant::now() + LOCAL_COPY_PAUSE);
        }
        Ok(false)
    }

    /// Pulls an image. If the task can run without the pull, this gives up quickly on an
    /// unreachable registry.
    async fn pull(&self, request: &ImageRequest<'_>, is_optional: bool) -> Result<(), PullError> {
        let image = request.image;
        if self.has_failed_recently(image) && is_optional {
            return Err(PullError::Failed("a recent pull has failed".to_owned()));
        }

        let pull = self.pulls.join(request.client, image, request.auth);
        let response_timeout = is_optional.then_some(RESPONSE_TIMEOUT);
        let result = pull.finish(response_timeout, request.progress).await;

        lock(&self.failed).remove(image);
        if let Err(PullError::Failed(reason)) = &result {
            if is_new_failure(image, reason) {
                tracing::warn!(image, reason, "cannot pull an image");
            }
            let pause = if request.has_stand_in {
                STAND_IN_PAUSE
            } else {
                LOCAL_COPY_PAUSE
            };
            lock(&self.failed).insert(image.to_owned(), Instant::now() + pause);
        }
        result
    }

    fn has_failed_recently(&self, image: &str) -> bool {
        let mut failed = lock(&self.failed);
        failed.retain(|_, until| *until > Instant::now());
        failed.contains_key(image)
    }

    async fn last_pulled_id(&self, tag: ImageReference<'_>) -> Option<String> {
        let prefix = format!("{} ", tag.local_name());
        let lines = files::with(&self.tags, read_record).await.ok()?;
        let id = lines.iter().find_map(|line| line.strip_prefix(&prefix))?;
        Some(id.to_owned())
    }

    /// Records the ID that a tag was pulled as, or forgets the tag.
    async fn record_tag(&self, tag: ImageReference<'_>, id: Option<&str>) {
        let prefix = format!("{} ", tag.local_name());
        let entry = id.map(|id| format!("{prefix}{id}"));
        change_record(&self.tags, move |lines| {
            lines.retain(|line| !line.starts_with(&prefix));
            lines.extend(entry);
        })
        .await;
    }
}

/// Returns why a pull has failed, or a transient error if nobody has said that it did.
fn definite_failure(error: PullError) -> Result<String, RuntimeError> {
    match error {
        PullError::Failed(reason) => Ok(reason),
        PullError::Unanswered(reason) => Err(RuntimeError::Engine {
            what: "pull the image",
            reason,
            source: None,
            is_transient: true,
        }),
    }
}

async fn change_record(path: &Path, change: impl FnOnce(&mut BTreeSet<String>) + Send + 'static) {
    let changed = files::with(path, |path| {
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

/// Reads the record, ignoring a truncated last line, which could spell the name of a different image.
fn read_record(path: &Path) -> Result<BTreeSet<String>, LoadError> {
    let bytes = files::sync::read(path)?.unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let complete = text
        .split_inclusive('\n')
        .filter_map(|line| line.strip_suffix('\n'));
    Ok(complete.map(str::to_owned).collect())
}

/// Whether the engine has the image.
pub(super) async fn exists(client: &Client, image: &str) -> Result<bool, RuntimeError> {
    let found = inspect(client, image).await;
    Ok(found.map_err(engine_error(INSPECT))?.is_some())
}

async fn inspect(client: &Client, image: &str) -> Result<Option<Image>, EngineError> {
    client.get(&format!("/images/{image}/json")).find().await
}

const INSPECT: &str = "inspect the image";

/// How long an optional pull waits for the registry's first response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a local image waits for the registry to say whether it has that image.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
const LOCAL_COPY_PAUSE: Duration = Duration::from_secs(60);
const STAND_IN_PAUSE: Duration = Duration::from_secs(600);
