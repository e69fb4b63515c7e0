//! What the workers have last seen, and who has to look again because the engine's list says otherwise.

use std::collections::BTreeMap;

use swarm_api::{ContainerDetails, ContainerSummary, EndpointSettings};
use swarm_node::AttachmentStatus;
use tokio::time::timeout;

use super::observe::{Snapshot, inode};
use super::plan::{Namespace, Pause, Phase};
use super::{attachments, pause, ports};
use crate::api::app::AppState;
use crate::api::app::records::Record;
use crate::api::app::workers::{MAX_WAIT, Status};
use crate::engine::kind::Labelled as _;

pub(super) fn publish(
    app: &AppState,
    record: &Record,
    seen: &Snapshot,
    present: &[AttachmentStatus],
) {
    let phase = seen.container.as_ref().map(|container| container.phase);
    let is_in_bridge = seen.pause == Pause::Running && !record.engine_endpoints.is_empty();
    let path = seen.namespaces.get(&Namespace::Own);
    let status = Status {
        name: seen.details.name().to_owned(),
        networks: seen.networks.clone(),
        engine_ports: ports::of_engine(&seen.pause_details),
        exposed_ports: ports::exposed(&record.settings(), &seen.details),
        can_release: phase != Some(Phase::Blocked) && (is_in_bridge || !present.is_empty()),
        namespace: path.and_then(|path| Some((path.clone(), inode(path)?))),
        outlines: [
            outline_of_details(&seen.details),
            outline_of_details(&seen.pause_details),
            attachments::outline(app, present),
        ],
    };
    app.containers.set_status(&record.key, Some(status));
}

/// Wakes the workers that have missed a change. If there is none, this costs one request for all containers.
pub(super) async fn wake_outdated(app: &AppState) {
    let Some(listed) = list(app).await else {
        return;
    };

    let by_name = BTreeMap::from_iter(listed.values().map(|listed| (listed.name(), listed)));
    let absent = ContainerSummary::default();
    for (record, status) in app.containers.all() {
        let pause = by_name.get(&*pause::of(app, &record).name()).copied();
        let outlines = [
            outline_of_summary(listed.get(&record.container).unwrap_or(&absent)),
            outline_of_summary(pause.unwrap_or(&absent)),
            attachments::outline(app, &attachments::of(app, &record)),
        ];
        if status.is_none_or(|status| status.outlines != outlines) {
            app.containers.wake(&record.key);
        }
    }
}

/// Releases the addresses and ports of exited containers ahead of a start that may need them.
pub(super) async fn release_exited(app: &AppState) {
    release(app, |_, status| status.can_release).await;
}

/// Does the same ahead of a request that concerns networks. Podman does not remove a network that even a stopped
/// pause container refers to.
pub(crate) async fn catch_up(app: &AppState) {
    release(app, |record, status| {
        status.can_release || !record.engine_endpoints.is_empty()
    })
    .await;
}

async fn release(app: &AppState, may_hold: fn(&Record, &Status) -> bool) {
    // The engine's list costs more with each container, so it is only needed for those that we do not see running.
    let mut all = app.containers.select(|record, status| {
        record.request.is_none()
            && !record.container.is_empty()
            && status.is_none_or(|status| may_hold(record, status) && !still_runs(status))
    });
    if all.is_empty() {
        return;
    }
    let Ok(Some(listed)) = timeout(MAX_WAIT, list(app)).await else {
        return;
    };

    all.retain(|(record, status)| {
        let can_release = status.as_ref().is_none_or(|status| status.can_release);
        let listed = listed.get(&record.container);
        listed.is_none_or(|listed| can_release && !ALIVE.contains(&listed.state.as_str()))
    });
    app.containers.look_at_all(&all).await;
}

fn still_runs(status: &Status) -> bool {
    let namespace = status.namespace.as_ref();
    namespace.is_some_and(|(path, seen)| inode(path) == Some(*seen))
}

/// Waits for the workers that have not seen their containers yet, as just after the daemon has started.
pub(crate) async fn until_observed(app: &AppState) {
    app.containers
        .look_at_all(&app.containers.unobserved())
        .await;
}

/// The engine's containers by ID, or `None` if it does not answer.
async fn list(app: &AppState) -> Option<BTreeMap<String, ContainerSummary>> {
    let listed = app.working_engine()?.containers().await.ok()?;
    Some(
        listed
            .into_iter()
            .map(|listed| (listed.id.clone(), listed))
            .collect(),
    )
}

fn outline_of_details(details: &ContainerDetails) -> String {
    let state = &details.state;
    let has_failed = state.status == "exited" && state.exit_code == 128;
    outline(
        details.name(),
        &state.status,
        has_failed,
        &details.network_settings.networks,
    )
}

fn outline_of_summary(listed: &ContainerSummary) -> String {
    let has_failed = listed.status.starts_with("Exited (128)");
    outline(
        listed.name(),
        &listed.state,
        has_failed,
        &listed.network_settings.networks,
    )
}

/// What both the list and `inspect` say about a container. A failed start shows only in the exit code.
fn outline(
    name: &str,
    state: &str,
    has_failed: bool,
    networks: &BTreeMap<String, EndpointSettings>,
) -> String {
    let addresses = Vec::from_iter(networks.values().map(|endpoint| &endpoint.ip_address));
    format!("{name} {state} {has_failed} {addresses:?}")
}

const ALIVE: [&str; 4] = ["running", "paused", "restarting", "stopping"];
