//! One pass over a container: observe, [decide](next_step), act, and repeat until nothing is left to do.

use std::time::Duration;

use axum::http::StatusCode;

use super::plan::{Action, Namespace, Observed, Outcome, Pass, Phase, Step, next_step};
use crate::api::app::records::{Record, Request};
use crate::api::error::{ApiError, truncated};

/// The engine, the node and the disk. Tests replace them with a model.
pub(super) trait Host {
    /// Also returns for how long the engine has been giving the same answers.
    async fn observe(&mut self, record: &Record) -> Result<(Observed, Duration), ApiError>;

    /// Acts on what was observed last.
    async fn perform(&mut self, record: &Record, action: &Action) -> Result<(), ApiError>;

    async fn save(&mut self, record: &Record) -> Result<(), ApiError>;
}

/// How a pass has ended.
#[derive(Debug)]
pub(super) struct Report {
    /// The result of the request, if there was one.
    pub(super) answer: Result<(), ApiError>,
    pub(super) next: Next,
}

#[derive(Debug, Eq, PartialEq)]
pub(super) enum Next {
    /// Sleep until something changes.
    Sleep,
    /// Look again soon, because of this error or because the engine is in the middle of something.
    Retry(Option<ApiError>),
    /// The record has been removed.
    Exit,
}

/// Saves the request, if there is one, and brings the container in line with its record.
pub(super) async fn reconcile(
    host: &mut impl Host,
    record: &mut Record,
    request: Option<Request>,
    is_urgent: bool,
) -> Report {
    let is_stop = request == Some(Request::Stop);
    let mut run = Run {
        host,
        record,
        pass: Pass {
            // The handler of a stop sends it to the engine itself, as soon as it is saved.
            has_client: request.is_some() && !is_stop,
            is_urgent,
            ..Pass::default()
        },
        error: None,
        request_result: None,
    };

    if let Some(request) = request
        && let Err(error) = run.accept(request).await
    {
        return Report {
            answer: Err(error),
            next: Next::Retry(None),
        };
    }

    let next = run.take_steps().await.unwrap_or_else(|error| {
        run.error.get_or_insert_with(|| error.clone());
        Next::Retry(Some(error))
    });

    // All that a stop's handler needs to know is that the request has been saved.
    let answer = if is_stop { Ok(()) } else { run.into_answer() };
    Report { answer, next }
}

struct Run<'a, H> {
    host: &'a mut H,
    record: &'a mut Record,
    pass: Pass,
    /// Why the latest failed action has failed or, if none has, why the pass has ended early.
    error: Option<ApiError>,
    /// Set once the request has been committed or abandoned.
    request_result: Option<Result<(), ApiError>>,
}

impl<H: Host> Run<'_, H> {
    async fn accept(&mut self, request: Request) -> Result<(), ApiError> {
        let (observed, _) = self.host.observe(self.record).await?;
        let record = with_request(self.record.clone(), &observed, request)?;
        self.host.save(&record).await?;
        *self.record = record;
        Ok(())
    }

    async fn take_steps(&mut self) -> Result<Next, ApiError> {
        for _ in 0..MAX_STEPS + 2 * self.record.engine_endpoints.len() {
            let (observed, unchanged_for) = self.host.observe(self.record).await?;
            self.pass.unchanged_for = unchanged_for;
            let Some(step) = next_step(self.record, &observed, &self.pass) else {
                return Ok(Next::Sleep);
            };

            tracing::debug!(?step, "reconciling");
            match step {
                Step::Wait => return Ok(Next::Retry(self.error.clone())),
                Step::Perform(action) => self.perform(action).await,
                Step::Identify(id) => {
                    self.record.container = id;
                    self.host.save(self.record).await?;
                }
                Step::KeepStopped(run) => {
                    self.record.stopped_after = Some(run);
                    self.host.save(self.record).await?;
                }
                Step::Restart => {
                    self.accept(Request::StopAndStart).await?;
                    self.pass = Pass {
                        has_client: true,
                        ..Pass::default()
                    };
                }
                Step::Commit => {
                    *self.record = self.record.with_request_applied();
                    self.close_request(Ok(())).await?;
                }
                Step::Abandon => {
                    let error = self.error.clone().unwrap_or_else(|| gone(self.record));
                    self.close_request(Err(error)).await?;
                }
            }

            if self.pass.outcome(&Action::RemoveRecord) == Outcome::Done {
                return Ok(Next::Exit);
            }
        }

        let text = "the container keeps changing; try again";
        Err(ApiError::new(StatusCode::CONFLICT, text))
    }

    async fn perform(&mut self, action: Action) {
        let result = self.host.perform(self.record, &action).await;
        if let Err(error) = &result {
            tracing::debug!(?action, error = error.message, "a step has failed");
            self.error = Some(error.clone());
        }

        // A new pause container gets an attempt of its own.
        if action == Action::CreatePause {
            self.pass.results.remove(&Action::StartPause);
        }
        self.pass.results.insert(action, result);
    }

    async fn close_request(&mut self, result: Result<(), ApiError>) -> Result<(), ApiError> {
        self.request_result.get_or_insert(result);
        self.record.request = None;
        self.record.requested_after.clear();

        // What has failed because of the request may succeed without it.
        self.pass.results.clear();
        self.host.save(self.record).await
    }

    /// Decides what to tell the client at the end of the pass.
    fn into_answer(self) -> Result<(), ApiError> {
        if let Some(result) = self.request_result {
            return result;
        }

        // The request is still pending, and a later pass will close it. The client cannot wait for that, so it
        // gets an error only if something has failed that the request may depend on.
        if self.has_taken_effect() {
            return Ok(());
        }
        let Some(mut error) = self.error else {
            return Ok(());
        };
        error.message += ". The request may still take effect; see `docker inspect`";
        Err(error)
    }

    /// Whether the client has got what the pending request asks for, whatever has failed since.
    fn has_taken_effect(&self) -> bool {
        let last_action = match self.record.request {
            // A new container has yet to be connected to its networks.
            Some(Request::Create) => return false,
            Some(Request::StopAndStart) => Action::Resume,
            _ => Action::Forward,
        };

        // A pause container's namespace is prepared before the engine is asked. Without one, the networks are
        // only attached afterwards.
        self.record.has_pause() && self.pass.outcome(&last_action) == Outcome::Done
    }
}

/// Checks a request against the container's state, and returns the record that contains it.
fn with_request(
    mut record: Record,
    observed: &Observed,
    request: Request,
) -> Result<Record, ApiError> {
    let Some(container) = &observed.container else {
        if request != Request::Create {
            return Err(gone(&record));
        }
        record.request = Some(request);
        return Ok(record);
    };

    // The client of an earlier request is no longer waiting, so this one replaces it.
    let replaced = record.request.take();

    // As in Docker, connecting a stopped container again replaces its settings.
    let is_running = container.is_up();
    match &request {
        Request::ConnectOverlay(new)
            if is_running && record.endpoint(&new.network.name).is_some() =>
        {
            return Err(already_connected(&container.name, &new.network.name));
        }
        Request::ConnectEngineNetwork(..)
            if record.has_pause() && container.phase == Phase::Running(Namespace::Own) =>
        {
            let text = "the pause container of this container has been stopped, so the engine cannot \
                connect it to its networks; run `docker restart` first";
            return Err(ApiError::new(StatusCode::CONFLICT, text));
        }
        // A container lists its networks by name, so an overlay network of that name counts too.
        Request::ConnectEngineNetwork(network, _)
            if (is_running && is_in(&record, observed, network))
                || record.endpoint(network).is_some() =>
        {
            return Err(already_connected(&container.name, network));
        }

        // Leaving a network cannot be refused, so it stays in force even if the first attempt fails.
        Request::DisconnectOverlay(network) => {
            let lists = [&mut record.endpoints, &mut record.former_endpoints];
            let removed = lists
                .into_iter()
                .flat_map(|list| list.extract_if(.., |endpoint| endpoint.network.name == *network));
            if removed.count() == 0 {
                return Err(not_connected(&container.id, network));
            }
        }
        Request::DisconnectEngineNetwork(network) if record.has_pause() => {
            let removed = record.engine_endpoints.remove(network);
            removed.ok_or_else(|| not_connected(&container.id, network))?;
        }

        // The start that this stop replaces may still be on its way to the engine, where it will fail for lack of
        // a pause container. That looks like a blocked restart, which we would complete against the user's will
        // unless we remember the stop.
        Request::Stop
            if !is_running
                && matches!(
                    replaced,
                    Some(Request::Start | Request::Restart | Request::StopAndStart)
                ) =>
        {
            record.stopped_after = Some(container.run.clone());
        }

        Request::Create
        | Request::Start
        | Request::Restart
        | Request::StopAndStart
        | Request::Stop
        | Request::StopAgain
        | Request::Console
        | Request::ConnectOverlay(_)
        | Request::ConnectEngineNetwork(..)
        | Request::DisconnectEngineNetwork(_) => {}
    }

    record.request = Some(request);
    record.requested_after.clone_from(&container.run);
    Ok(record)
}

fn is_in(record: &Record, observed: &Observed, engine_network: &str) -> bool {
    if record.has_pause() {
        return record.engine_endpoints.contains_key(engine_network);
    }
    observed.engine_networks.contains_key(engine_network)
}

fn already_connected(name: &str, network: &str) -> ApiError {
    ApiError::forbidden(format!(
        "endpoint with name {name} already exists in network {network}"
    ))
}

pub(super) fn not_connected(id: &str, network: &str) -> ApiError {
    let network = truncated(network);
    ApiError::bad_request(format!(
        "container {id} is not connected to network {network}"
    ))
}

fn gone(record: &Record) -> ApiError {
    ApiError::not_found(format!("No such container: {}", record.container))
}

/// Far more than any pass needs, unless someone else keeps undoing its steps.
const MAX_STEPS: usize = 40;
