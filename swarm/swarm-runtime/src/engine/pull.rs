//! Pulls an image from its registry. Tasks that need the same image share one pull.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use futures_util::future::{BoxFuture, FutureExt, Shared};
use serde::Deserialize;
use swarm_io::engine::{Client, EngineError};
use swarm_io::{Publisher, Subscriber};
use swarm_state::spec::{ImageReference, RegistryAuth};
use tokio::time::timeout;

use super::{credentials, shared::lock};

/// The pulls in progress.
#[derive(Debug, Default)]
pub(super) struct Pulls(Mutex<Vec<Weak<Pull>>>);

/// A pull in progress, cancelled when the last reference to it is dropped.
#[derive(Debug)]
pub(super) struct Pull {
    image: String,
    auth: Option<RegistryAuth>,
    state: Subscriber<PullState>,
    /// Driven by the tasks that wait for the image.
    work: Shared<BoxFuture<'static, ()>>,
}

#[derive(Clone, Debug, Default)]
struct PullState {
    /// `None` until the registry responds.
    progress: Option<String>,
    result: Option<Result<(), PullError>>,
}

/// Why a pull has not succeeded, in words for the user.
#[derive(Clone, Debug)]
pub(super) enum PullError {
    Failed(String),
    /// The engine has not answered, which says nothing about the image.
    Unanswered(String),
}

impl From<EngineError> for PullError {
    fn from(error: EngineError) -> Self {
        // Minutes of silence mean that the download has stalled. Failing lets the task use a local copy.
        if error.is_transient() && !matches!(error, EngineError::Timeout(_)) {
            Self::Unanswered(error.to_string())
        } else {
            Self::Failed(error.to_string())
        }
    }
}

impl Pulls {
    /// Starts a pull, or joins one with the same credentials.
    pub(super) fn join(
        &self,
        client: &Client,
        image: &str,
        auth: Option<&RegistryAuth>,
    ) -> Arc<Pull> {
        let mut pulls = lock(&self.0);
        pulls.retain(|pull| pull.strong_count() > 0);
        for pull in pulls.iter().filter_map(Weak::upgrade) {
            let is_running = pull.state.get().result.is_none();
            if is_running && pull.image == image && pull.auth.as_ref() == auth {
                return pull;
            }
        }

        let sender = Publisher::new(PullState::default());
        let state = sender.subscribe();
        let puller = Puller {
            client: client.clone(),
            image: image.to_owned(),
            state: sender,
        };
        let pull = Arc::new(Pull {
            image: image.to_owned(),
            auth: auth.cloned(),
            state,
            work: puller.run(auth.cloned()).boxed().shared(),
        });
        pulls.push(Arc::downgrade(&pull));
        pull
    }
}

impl Pull {
    /// Waits for the pull to finish, giving up if the registry has not responded within `response_timeout`.
    pub(super) async fn finish(
        &self,
        response_timeout: Option<Duration>,
        progress: &(dyn Fn(String) + Sync),
    ) -> Result<(), PullError> {
        // No task is spawned for a pull: every waiter polls the shared future, so the pull stops
        // when the last one gives up. The result arrives through `state`.
        let work = self.work.clone().then(|()| std::future::pending());
        tokio::select! {
            result = self.follow(response_timeout, progress) => result,
            never = work => never,
        }
    }

    async fn follow(
        &self,
        response_timeout: Option<Duration>,
        progress: &(dyn Fn(String) + Sync),
    ) -> Result<(), PullError> {
        let mut states = self.state.clone();
        if let Some(response_timeout) = response_timeout {
            let answer =
                states.try_wait_until(|state| state.progress.is_some() || state.result.is_some());
            if timeout(response_timeout, answer).await.is_err() {
                let seconds = response_timeout.as_secs();
                return Err(PullError::Failed(format!(
                    "the registry has not answered within {seconds} s"
                )));
            }
        }

        loop {
            let state = states.latest();
            if let Some(result) = state.result {
                return result;
            }

            let name = ImageReference::parse(&self.image).repository;
            let amount = state.progress.unwrap_or_default();
            progress(format!("pulling {name}{amount}"));
            states
                .try_changed()
                .await
                .map_err(|_| PullError::Failed("it was cancelled".to_owned()))?;
        }
    }
}

struct Puller {
    client: Client,
    image: String,
    state: Publisher<PullState>,
}

impl Puller {
    async fn run(self, auth: Option<RegistryAuth>) {
        let result = self.try_credentials(auth).await;
        self.state.update(|state| state.result = Some(result));
    }

    /// Tries the service's credentials, then the node's. The service's token may have expired, and
    /// since the engines have no status code for that, any failure triggers the fallback.
    async fn try_credentials(&self, of_service: Option<RegistryAuth>) -> Result<(), PullError> {
        let mut first_error = None;
        if of_service.is_some() {
            match self.pull(of_service.as_ref()).await {
                Err(PullError::Failed(reason)) => first_error = Some(reason),
                result => return result,
            }
        }

        let of_node = credentials::find(ImageReference::parse(&self.image).registry()).await;
        match self.pull(of_node.as_ref()).await {
            Err(PullError::Failed(reason)) => Err(PullError::Failed(first_error.unwrap_or(reason))),
            result => result,
        }
    }

    async fn pull(&self, auth: Option<&RegistryAuth>) -> Result<(), PullError> {
        let reference = ImageReference::parse(&self.image);
        let mut request = self.client.post("/images/create").timeout(MAX_SILENCE);
        request = request.query("fromImage", reference.repository);
        request = request.query("tag", reference.version());
        if let Some(RegistryAuth(auth)) = auth {
            request = request.header("X-Registry-Auth", auth);
        }

        let mut messages = request.stream().await?;
        let mut layers = Layers::default();
        loop {
            let next = timeout(MAX_SILENCE, messages.message::<Message>())
                .await
                .unwrap_or(Err(EngineError::Timeout(MAX_SILENCE)));
            let Some(message) = next? else {
                return Ok(());
            };

            // The engine has already sent a successful status, so a later failure arrives in the
            // stream.
            if let Some(error) = message.error_detail {
                return Err(PullError::Failed(error.message));
            }

            layers.update(message);
            let progress = Some(layers.describe());
            if self.state.get().progress != progress {
                self.state.update(|state| state.progress = progress);
            }
        }
    }
}

/// The downloads of a pull, by the id of their layer.
#[derive(Default)]
struct Layers(BTreeMap<String, Amount>);

impl Layers {
    fn update(&mut self, message: Message) {
        let amount = message.progress_detail.unwrap_or_default();
        if message.status == "Downloading" && self.0.len() < MAX_LAYERS {
            self.0.insert(message.id, amount);
        } else if let Some(layer) = self.0.get_mut(&message.id) {
            // Any later status, such as "Extracting", means that the download is complete.
            layer.current = layer.total;
        }
    }

    /// Formats the progress, such as `: 12 of 70 MB`. The total grows as more layers start downloading.
    fn describe(&self) -> String {
        let current: f64 = self.0.values().map(|layer| layer.current).sum();
        let total: f64 = self.0.values().map(|layer| layer.total).sum();
        if total <= 0.0 {
            return String::new();
        }
        format!(": {:.0} of {:.0} MB", current / 1e6, total / 1e6)
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Message {
    id: String,
    status: String,
    progress_detail: Option<Amount>,
    error_detail: Option<ErrorDetail>,
}

/// In bytes.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Amount {
    current: f64,
    total: f64,
}

#[derive(Deserialize)]
struct ErrorDetail {
    message: String,
}

/// The idle timeout, which is long because Podman reports no progress while it unpacks a layer.
const MAX_SILENCE: Duration = Duration::from_secs(600);
const MAX_LAYERS: usize = 1024;
