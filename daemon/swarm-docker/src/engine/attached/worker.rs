//! The task that owns one container's record and network. It runs a [pass](reconcile) whenever it is woken.

use std::time::Duration;

use axum::Json;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use swarm_api::Created;
use swarm_node::HostPort;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tracing::Instrument as _;

use super::crash_loop::CrashLoop;
use super::observe::Snapshot;
use super::plan::{Action, Container, Namespace, Observed, Pause, Phase, Renewal};
use super::reconcile::{Host, Next, reconcile};
use super::{
    attachments, default_route, engine_networks, engine_ports, files, membership, pause, ports,
    status,
};
use crate::api::app::AppState;
use crate::api::app::records::{Record, Request};
use crate::api::app::workers::{EngineCall, Job};
use crate::api::error::ApiError;
use crate::engine::kind::Labelled as _;
use crate::engine::{Engine, read_json};

/// Queues a job for the record's worker, and starts that worker if it does not exist yet.
pub(super) fn start(app: &AppState, record: Record, job: Job) {
    let Some(jobs) = app.containers.send_or_add(&record, job) else {
        return;
    };

    let worker = Worker {
        app: app.clone(),
        snapshot: None,
        unchanged: None,
        ports: Vec::new(),
        crash_loop: CrashLoop::default(),
        call: None,
        response: None,
        created: None,
    };
    app.tasks.spawn("container worker", async move {
        let span = tracing::debug_span!("container", key = record.key);
        worker.run(record, jobs).instrument(span).await;
    });
}

struct Worker {
    app: AppState,
    /// The engine's answers since the last action.
    snapshot: Option<Snapshot>,
    /// The latest state, and when it was first seen.
    unchanged: Option<(Option<Container>, Pause, Instant)>,
    /// The ports that the container has had, so that it gets the same ones after a restart, or after it has lost
    /// its attachments.
    ports: Vec<HostPort>,
    crash_loop: CrashLoop,
    /// The client's request to the engine, until it is sent.
    call: Option<EngineCall>,
    response: Option<Response>,
    /// The ID with which the engine has answered the request to create the container.
    created: Option<String>,
}

impl Worker {
    async fn run(mut self, mut record: Record, mut jobs: mpsc::Receiver<Job>) {
        // Both are `None` while the container is settled.
        let mut delay = None;
        let mut logged = None;

        loop {
            let job = timeout(delay.unwrap_or(Duration::MAX), jobs.recv()).await;
            if job.is_err() {
                delay = delay.map(|delay| MAX_DELAY.min(delay * 2));
            }

            // Every job leads to a pass, so one that only asks for that can be left to the next.
            let job = job.ok().flatten().unwrap_or_default();
            let is_urgent = job.reply.as_ref().is_some_and(|reply| !reply.is_closed());
            if job.request.is_none() && !is_urgent && !jobs.is_empty() {
                continue;
            }

            self.snapshot = None;
            self.call = job.call;
            let followed = membership::follow(&self.app, &mut record, job.request.as_ref()).await;
            let mut report = reconcile(&mut self, &mut record, job.request, is_urgent).await;
            if let Err(error) = followed
                && report.next == Next::Sleep
            {
                report.next = Next::Retry(Some(error));
            }
            self.call = None;
            self.app.containers.publish(&record);

            if let Next::Retry(error) = &report.next {
                delay.get_or_insert(MIN_DELAY);
                if let Some(error) = error
                    && logged.replace(error.clone()).as_ref() != Some(error)
                {
                    tracing::warn!(
                        container = record.container,
                        error = error.message,
                        "cannot update the networks of a container"
                    );
                }
            } else {
                delay = None;
                logged = None;
            }

            // Requests would not recognize a container that turns up before the next pass.
            if record.container.is_empty() {
                self.app.containers.set_status(&record.key, None);
            }

            let has_ended =
                report.next == Next::Exit && self.app.containers.remove_if_idle(&record.key);
            let response = self.response.take();
            if let Some(reply) = job.reply {
                let _ = reply.send(report.answer.map(|()| response)); // it may have stopped waiting
            }
            if has_ended {
                return;
            }
        }
    }

    /// A pending request gets another look after an error, because its client is owed a definite answer.
    async fn look(&mut self, record: &Record) -> Result<Snapshot, ApiError> {
        let is_unknown =
            record.container.is_empty() && record.request.is_some() && self.call.is_none();
        let container = if is_unknown {
            self.created.as_deref()
        } else {
            Some(record.container.as_str())
        };

        let start = Instant::now();
        loop {
            let seen = Snapshot::take(&self.app, record, container).await;

            // Time in which the engine does not answer proves nothing, so an error restarts the clock.
            self.unchanged.take_if(|_| seen.is_err());
            if seen.is_ok() || record.request.is_none() || start.elapsed() >= MAX_DELAY {
                return seen;
            }
            sleep(MIN_DELAY).await;
        }
    }

    async fn forward(&mut self, record: &Record, seen: &Snapshot) -> Result<(), ApiError> {
        let app = &self.app;
        if record.request == Some(Request::Create) {
            files::create_missing(&app.containers.dir_of(record), record).await?;
        } else if matches!(record.request, Some(Request::DisconnectEngineNetwork(_))) {
            make_way(app, record, seen).await?;
        } else if !record.has_pause() {
            status::release_exited(app).await;
        }

        let Some(call) = self.call.take() else {
            // The only request without a client is a restart that the plan has asked for.
            assert_eq!(record.request, Some(Request::StopAndStart));
            return stop(&seen.engine, &record.container).await;
        };
        let mut response = call.await?;
        if response.status() >= StatusCode::BAD_REQUEST {
            return read_json(response).await;
        }

        if record.request == Some(Request::Create) {
            let created: Created = read_json(response).await?;
            self.created = Some(created.id.clone());
            response = Json(created).into_response();
        }
        self.response = Some(response);
        Ok(())
    }
}

impl Host for Worker {
    async fn observe(&mut self, record: &Record) -> Result<(Observed, Duration), ApiError> {
        let seen = match self.snapshot.take() {
            Some(seen) => seen,
            None => self.look(record).await?,
        };

        let unchanged = self.unchanged.take();
        let (.., since) = *self.unchanged.insert(
            unchanged
                .filter(|(container, pause, _)| {
                    *container == seen.container && *pause == seen.pause
                })
                .unwrap_or_else(|| (seen.container.clone(), seen.pause, Instant::now())),
        );

        let present = attachments::of(&self.app, record);
        for ports in [
            attachments::ports(&present),
            ports::of_engine(&seen.pause_details),
        ] {
            if !ports.is_empty() {
                self.ports = ports;
            }
        }

        let is_podman = seen.engine.is_podman();
        let renewal = match &seen.container {
            Some(container) => self
                .crash_loop
                .observe(Instant::now(), container, is_podman),
            None => Renewal::NotNeeded,
        };

        let record = &record.with_request_applied();
        let observed = Observed {
            container: seen.container.clone(),
            pause: seen.pause,
            engine_networks: engine_networks::observe(record, &seen),
            attached: attachments::observe(&self.app, record, &seen, &present).await,
            is_withdrawn: present.iter().any(|status| !status.is_ready),
            renewal,
            lacks_ports: engine_ports::are_missing(&self.app, record, &seen).await,
            is_podman,
        };
        status::publish(&self.app, record, &seen, &present);
        self.snapshot = Some(seen);
        Ok((observed, since.elapsed()))
    }

    async fn perform(&mut self, record: &Record, action: &Action) -> Result<(), ApiError> {
        let seen = &self
            .snapshot
            .take()
            .expect("every action follows an observation");
        let is_stop_and_start = record.request == Some(Request::StopAndStart);
        let record = &record.with_request_applied();
        let app = &self.app.clone();
        let engine = &seen.engine;
        let id = &record.container;

        match action {
            Action::CreatePause => {
                let ports = engine_ports::for_new_pause(record, seen).await?;
                pause::create(app, engine, record, ports).await
            }
            Action::StartPause => {
                // A container that has just exited may still hold the address or the port.
                status::release_exited(app).await;
                files::create_missing(&app.containers.dir_of(record), record).await?;
                pause::start(app, engine, record).await?;
                self.crash_loop.renewed();
                Ok(())
            }
            Action::StopPause => pause::stop(app, engine, record).await,
            Action::RemovePause => engine.remove_container(&seen.pause_details.id).await,
            Action::ConnectEngineNetwork(network) => {
                make_way(app, record, seen).await?;
                if !record.has_pause() || ports::has_bindings(&seen.pause_details) {
                    attachments::hand_back(app, record, &seen.details).await?;
                }
                engine_networks::connect(record, seen, network, attachments::of(app, record).len())
                    .await
            }
            Action::DisconnectEngineNetwork(network) => {
                make_way(app, record, seen).await?;
                engine_networks::disconnect(engine, seen.pause_details.name(), network).await
            }
            Action::Attach(namespace) => {
                let result = attachments::attach(app, record, seen, *namespace, &self.ports).await;

                // Between two runs, another container may have taken one of the ports.
                if result.is_err() && !seen.details.state.running {
                    self.ports.clear();
                }
                result
            }
            Action::Detach => {
                let phase = seen.container.as_ref().map(|container| container.phase);
                if !is_stop_and_start && phase != Some(Phase::Restarting) {
                    self.ports.clear();
                }
                if matches!(seen.pause, Pause::Stopped) {
                    pause::of(app, record).release().await;
                }
                attachments::detach(app, record, &seen.details).await
            }
            Action::SetWithdrawn(is_withdrawn) => {
                attachments::set_ready(app, record, !is_withdrawn).await
            }
            Action::Initialize => {
                status::release_exited(app).await;
                let path = format!("/v4.0.0/libpod/containers/{id}/init");
                engine.call(Method::POST, &path).await
            }
            Action::Forward => {
                self.unchanged = None;
                self.forward(record, seen).await
            }
            Action::Stop => stop(engine, id).await,
            Action::Resume => {
                self.unchanged = None;
                if is_stop_and_start {
                    return restart(engine, id).await;
                }
                resume(engine, id).await
            }
            Action::RemoveContainer => engine.remove_container(id).await,
            Action::RemoveRecord => {
                pause::of(app, record).release().await;
                app.containers.delete(record).await
            }
        }
    }

    async fn save(&mut self, record: &Record) -> Result<(), ApiError> {
        self.unchanged = None;
        self.app.containers.save(record).await
    }
}

async fn stop(engine: &Engine, id: &str) -> Result<(), ApiError> {
    let path = format!("/containers/{id}/stop");
    engine.call(Method::POST, &path).await
}

async fn resume(engine: &Engine, id: &str) -> Result<(), ApiError> {
    match engine
        .call(Method::POST, &format!("/containers/{id}/start"))
        .await
    {
        // Docker's `start` rejects some containers without replacing their last error, so that they would look
        // blocked forever. `restart` takes the same path as the restart policy, which records the reason.
        Err(error) if error.status == StatusCode::BAD_REQUEST => restart(engine, id).await,
        result => result,
    }
}

/// For a stopped container, this differs from a start by causing the event `restart`.
async fn restart(engine: &Engine, id: &str) -> Result<(), ApiError> {
    let path = format!("/containers/{id}/restart");
    engine.call(Method::POST, &path).await
}

/// Prepares a namespace for the engine to change its networks. The next `Attach` restores what is left for us.
async fn make_way(app: &AppState, record: &Record, seen: &Snapshot) -> Result<(), ApiError> {
    let namespace = if record.has_pause() {
        Namespace::OfPause
    } else {
        Namespace::Own
    };
    if let Some(path) = seen.namespaces.get(&namespace) {
        attachments::invalidate(app, record).await?;
        default_route::step_aside(path).await;
    }
    Ok(())
}

/// The delay between passes doubles for as long as a container does not settle.
const MIN_DELAY: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(8);
