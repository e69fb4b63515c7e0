//! Merges the engine's event stream with the swarm's.

use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::Response;
use futures_util::{StreamExt as _, stream};
use serde::de::DeserializeOwned;
use serde_json::json;
use swarm_api::Event;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::{read_json, with_params};
use crate::api::app::AppState;
use crate::api::error::ApiError;
use crate::api::extract::Params;
use crate::clock;
use crate::engine::kind::{Labelled as _, is_hidden};

/// `docker events`. The stream continues while the engine is down.
pub(crate) async fn combine(
    State(app): State<AppState>,
    params: Params,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    // Run our own handler first. It validates the parameters, so a bad request never reaches the engine.
    let (parts, body) = request.into_parts();
    let own = next.run(Request::from_parts(parts.clone(), body)).await;
    if app.engine().is_none() || !own.status().is_success() {
        return Ok(own);
    }

    let (lines, mut receiver) = mpsc::channel(BUFFERED_EVENTS);
    let since = params.time("since")?;
    let source = Source {
        app: app.clone(),
        parts,
        since_ns: since.unwrap_or_else(clock::now).as_nanos(),
        has_end: params.time("until")?.is_some(),
        lines,
    };
    app.tasks.spawn("engine events", source.run());

    let of_engine = stream::poll_fn(move |context| receiver.poll_recv(context));
    Ok(own.map(|body| Body::from_stream(stream::select(body.into_data_stream(), of_engine))))
}

/// Parses a newline-delimited JSON body.
pub(crate) fn objects<T: DeserializeOwned>(body: Body) -> impl stream::Stream<Item = T> {
    let start = (body.into_data_stream(), Vec::new());
    stream::unfold(start, |(mut chunks, mut buffer)| async move {
        loop {
            if let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = buffer.drain(..=end).collect();
                if let Ok(object) = serde_json::from_slice(&line) {
                    return Some((object, (chunks, buffer)));
                }
            } else if buffer.len() > MAX_EVENT_LEN {
                // An image with huge labels must not end the stream. The rest of the line is skipped as invalid.
                buffer.clear();
            } else {
                buffer.extend_from_slice(&chunks.next().await?.ok()?);
            }
        }
    })
}

/// The engine's events for one client.
struct Source {
    app: AppState,
    parts: Parts,
    /// The client has received every event before this time, so a reconnect resumes here.
    since_ns: i64,
    has_end: bool,
    lines: mpsc::Sender<Result<Bytes, axum::Error>>,
}

impl Source {
    async fn run(mut self) {
        let lines = self.lines.clone();
        tokio::select! {
            () = self.follow() => {}
            () = lines.closed() => {}
        }
    }

    async fn follow(&mut self) {
        loop {
            if let Some(response) = self.request().await {
                if !response.status().is_success() {
                    self.handle_refusal(response).await;
                    return;
                }
                self.copy(response.into_body()).await;
            }

            // With `until`, the client expects the stream to end, so don't reconnect.
            if self.has_end {
                return;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Aborts the client's stream, which would otherwise look complete.
    async fn handle_refusal(&mut self, response: Response) {
        // Podman rejects filters on swarm objects, for which it has no events anyway.
        if self.app.engine().is_some_and(|engine| engine.is_podman()) {
            return;
        }

        if let Err(ApiError { message, .. }) = read_json::<()>(response).await {
            tracing::warn!(reason = %message, "the container engine refuses to send events");
            let _ = self.lines.send(Err(axum::Error::new(message))).await;
        }
    }

    /// Subscribes with `since`, so that no events are lost before we connect or while we reconnect.
    async fn request(&mut self) -> Option<Response> {
        let seconds = self.since_ns.div_euclid(1_000_000_000);
        let nanos = self.since_ns.rem_euclid(1_000_000_000);
        let since = format!("{seconds}.{nanos:09}");
        let request = Request::from_parts(self.parts.clone(), Body::empty());
        let request = with_params(request, &[("since", &since)]);

        let engine = self.app.engine()?;
        engine.check().await.ok()?;
        engine.fetch_part(request).await.ok()
    }

    async fn copy(&mut self, body: Body) {
        let mut events = std::pin::pin!(objects::<Event>(body));
        while let Some(event) = events.next().await {
            // Advance even past events that are not shown, so that a reconnect does not replay them.
            if event.time_nano != 0 {
                self.since_ns = event.time_nano.saturating_add(1);
            }

            if !is_shown(&self.app, &event).await {
                continue;
            }
            if self
                .lines
                .send(Ok(format!("{}\n", json!(event)).into()))
                .await
                .is_err()
            {
                return;
            }
        }
    }
}

async fn is_shown(app: &AppState, event: &Event) -> bool {
    // Drop swarm-scoped events, which would come from the engine's own swarm mode.
    let actor = &event.actor;
    if event.scope == "swarm" || is_hidden(app, actor) {
        return false;
    }

    // Some events of Podman 4 have no labels.
    if actor.name().starts_with("swarm-pause.probe") {
        return false;
    }

    // Network events carry no labels, so look the container up. If it is already gone, assume that it was a
    // pause container if the network is one that those start in.
    if event.kind == "network"
        && let Some(container) = actor.attributes.get("container")
        && let Some(engine) = app.engine()
        && let Ok(found) = engine.inspect(container).await
    {
        let is_of_pause = matches!(actor.name(), "host" | "none");
        return found.map_or(!is_of_pause, |container| !is_hidden(app, &container));
    }
    true
}

const BUFFERED_EVENTS: usize = 16;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Generous, because an event includes all of its container's labels.
const MAX_EVENT_LEN: usize = 4 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn an_event_with_huge_labels_does_not_hide_later_ones() {
        let chunks = ["x".repeat(MAX_EVENT_LEN + 1), "\"}\n{}\n".to_owned()];
        let body = Body::from_stream(stream::iter(chunks.map(Ok::<_, axum::Error>)));
        assert_eq!(objects::<Event>(body).count().await, 1);
    }
}
