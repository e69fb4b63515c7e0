//! Asks the engine about a container and its pause container, and sums up the answers for the [plan](super::plan).

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use axum::http::StatusCode;
use swarm_api::{ContainerDetails, ContainerSummary, EndpointSettings};
use swarm_node::runtime::HeldNamespace;
use swarm_state::api_objects;

use super::pause;
use super::plan::{Container, Namespace, Pause, Phase};
use crate::api::app::AppState;
use crate::api::app::records::Record;
use crate::api::error::ApiError;
use crate::engine::Engine;
use crate::engine::client::unless_not_found;
use crate::engine::kind::{Labelled as _, is_hidden, is_running, process_dir};

/// The engine's answers at one moment.
pub(super) struct Snapshot {
    pub(super) engine: Engine,
    pub(super) container: Option<Container>,
    pub(super) pause: Pause,
    /// The `inspect` output of the container, which is empty if it does not exist.
    pub(super) details: ContainerDetails,
    pub(super) pause_details: ContainerDetails,
    /// The engine's networks that the owner of the namespace is in.
    pub(super) networks: BTreeMap<String, EndpointSettings>,
    /// The paths of the namespaces that exist and that we can open.
    pub(super) namespaces: BTreeMap<Namespace, PathBuf>,
}

impl Snapshot {
    /// `container` is its ID, which is empty until the engine has been asked to create it. `None` means that the
    /// answer to that request was lost.
    pub(super) async fn take(
        app: &AppState,
        record: &Record,
        container: Option<&str>,
    ) -> Result<Self, ApiError> {
        let Some(engine) = app.engine() else {
            let text = "this node has no container engine; see `docker info`";
            return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, text));
        };

        let held = pause::of(app, record);
        let mut namespaces = BTreeMap::new();
        let mut pause_details = None;
        if record.has_pause() {
            pause_details = engine.inspect(&held.name()).await?;
        }
        let pause = match &pause_details {
            None => Pause::Missing,
            Some(details) if !is_running(details) => Pause::Stopped,
            Some(_) => match pause::namespace(&held).await? {
                Some(path) => {
                    namespaces.insert(Namespace::OfPause, path);
                    Pause::Running
                }
                None => Pause::Broken,
            },
        };
        let pause_details = pause_details.unwrap_or_default();

        // The container comes last, because it is the answer that must not be stale when we take its network away.
        let details = match container {
            Some(id) => engine.inspect(id).await?,
            None => find_created(app, &engine, [&held.name(), &pause_details.id]).await?,
        };
        let details = details.unwrap_or_default();
        namespaces.extend(namespace_of(&details).map(|path| (Namespace::Own, path)));

        let owner = if record.has_pause() {
            &pause_details
        } else {
            &details
        };
        let networks = networks_of(&engine, owner).await?;

        let mut snapshot = Self {
            engine,
            container: None,
            pause,
            details,
            pause_details,
            networks,
            namespaces,
        };
        if !snapshot.details.id.is_empty() {
            let policy = snapshot.details.host_config.restart_policy.name.as_str();
            let has_policy = record.has_pause() && !matches!(policy, "" | "no");
            let phase = snapshot.phase(has_policy, &held.name()).await?;
            snapshot.container = Some(Container {
                id: snapshot.details.id.clone(),
                name: snapshot.details.name().to_owned(),
                run: snapshot.details.state.started_at.clone(),
                phase,
                auto_remove: snapshot.details.host_config.auto_remove,
                stays_stopped: record.has_pause() && stays_stopped(&snapshot.details),
                has_policy,
                restart_count: snapshot.details.restart_count.try_into().unwrap_or(0),
            });
        }
        Ok(snapshot)
    }

    /// The `inspect` output of the container for which the engine has created the namespace.
    pub(super) fn owner(&self, record: &Record) -> &ContainerDetails {
        if record.has_pause() {
            &self.pause_details
        } else {
            &self.details
        }
    }

    async fn phase(&self, has_policy: bool, pause_name: &str) -> Result<Phase, ApiError> {
        let own = self
            .namespaces
            .get(&Namespace::Own)
            .and_then(|path| inode(path));
        let namespace = match self.namespaces.get(&Namespace::OfPause) {
            Some(path) if own.is_none() || own == inode(path) => Namespace::OfPause,
            Some(_) | None => Namespace::Own,
        };

        let state = &self.details.state;
        if is_running(&self.details) {
            // If we can see the engine's processes but not this one, the engine has yet to notice its exit.
            let has_exited = state.restarting
                || (self.namespaces.is_empty()
                    && HeldNamespace::can_use_engine_network(self.engine.socket()).await);
            return Ok(if has_exited {
                Phase::Restarting
            } else {
                Phase::Running(namespace)
            });
        }
        if self.engine.is_podman() && state.pid != 0 {
            return Ok(Phase::Initialized(namespace));
        }

        if !has_policy || !state.has_run() {
            return Ok(Phase::Stopped);
        }

        // Docker keeps the error of its last attempt until the next one, and has nothing but its text to offer.
        if !self.engine.is_podman() {
            return Ok(if blames_pause(&state.error, pause_name) {
                Phase::Blocked
            } else {
                Phase::Stopped
            });
        }

        let path = format!("/v4.0.0/libpod/containers/{}/json", self.details.id);
        let own: LibpodContainer = self.engine.get(&path).await?;
        let policy = &self.details.host_config.restart_policy.name;
        Ok(podman_phase(&own.state, policy, self.engine.release()))
    }
}

/// Whether an error of the engine says that a container could not join its pause container. The OCI runtime names
/// the path of the namespace if the pause process has died during the start.
fn blames_pause(error: &str, pause_name: &str) -> bool {
    [pause_name, "cannot join network", "/ns/net"]
        .iter()
        .any(|text| error.contains(text))
}

/// The path of the network namespace of a running container.
pub(super) fn namespace_of(details: &ContainerDetails) -> Option<PathBuf> {
    let path = process_dir(details)?.join("ns/net");
    inode(&path).map(|_| path)
}

pub(super) fn inode(namespace: &Path) -> Option<u64> {
    Some(fs::metadata(namespace).ok()?.ino())
}

/// dockerd closes its socket before it stops containers to shut down, so we never see those stops. An error means
/// that a start has failed, which the policy repeats when the engine restarts.
fn stays_stopped(details: &ContainerDetails) -> bool {
    let policy = details.host_config.restart_policy.name.as_str();
    details.state.status == "exited"
        && details.state.error.is_empty()
        && matches!(policy, "unless-stopped" | "on-failure")
}

/// The engine's networks that a container is really in.
async fn networks_of(
    engine: &Engine,
    owner: &ContainerDetails,
) -> Result<BTreeMap<String, EndpointSettings>, ApiError> {
    let mut networks = BTreeMap::new();
    for (name, endpoint) in &owner.network_settings.networks {
        let is_member = match name.as_str() {
            // Both engines list some network modes as if they were networks.
            "host" => false,
            "bridge" | "none" if engine.is_podman() => false,

            // Docker keeps the entry of a connection that has failed, with an address but without a gateway.
            _ if !engine.is_podman()
                && endpoint.gateway.is_empty()
                && !endpoint.ip_address.is_empty() =>
            {
                let network = unless_not_found(engine.network(name).await)?.unwrap_or_default();
                !is_running(owner)
                    || network
                        .containers
                        .unwrap_or_default()
                        .contains_key(&owner.id)
            }
            _ => true,
        };
        if is_member {
            networks.insert(name.clone(), endpoint.clone());
        }
    }
    Ok(networks)
}

/// Finds a new container by its network mode, which has the name or the ID of its pause container.
async fn find_created(
    app: &AppState,
    engine: &Engine,
    pause: [&str; 2],
) -> Result<Option<ContainerDetails>, ApiError> {
    let modes = pause.map(|term| format!("container:{term}"));
    for listed in engine.get::<Vec<ContainerSummary>>(NEVER_STARTED).await? {
        // Podman's list does not have the mode.
        let mode = &listed.host_config.network_mode;
        if (mode.is_empty() || modes.contains(mode))
            && !is_hidden(app, &listed)
            && app.containers.of(&listed.id).is_none()
            && let Some(details) = engine.inspect(&listed.id).await?
            && modes.contains(&details.host_config.network_mode)
        {
            return Ok(Some(details));
        }
    }
    Ok(None)
}

/// The phase of a container that has run and has a restart policy, but was not running a moment ago.
fn podman_phase(state: &LibpodState, policy: &str, release: (u32, u32)) -> Phase {
    let is_wanted = match state.status.as_str() {
        "initialized" | "running" => return Phase::Restarting,

        // This is how `podman-restart.service` fails. Older releases keep the error after a successful start.
        _ if release >= (5, 3) && state.error.contains("starting some containers") => true,
        _ if state.stopped_by_user => false,

        // The policy has not been applied yet, and never will be if the pause container has died.
        "stopped" => policy != "on-failure" || state.exit_code != 0,

        // A reboot leaves one of these. Older releases do not say whether the user has stopped the container.
        "created" => policy != "on-failure",
        "exited" => policy != "on-failure" && release >= (4, 9),
        _ => false,
    };
    if is_wanted {
        Phase::Blocked
    } else {
        Phase::Stopped
    }
}

api_objects! {
    /// A container in Podman's own API, which has more states than Docker's.
    struct LibpodContainer {
        state: LibpodState = "State",
    }

    struct LibpodState {
        status: String = "Status",
        exit_code: i32 = "ExitCode",
        error: String = "Error",
        stopped_by_user: bool = "StoppedByUser",
    }
}

/// The filter is `{"status":["created"]}`.
const NEVER_STARTED: &str =
    "/containers/json?all=1&filters=%7B%22status%22%3A%5B%22created%22%5D%7D";
