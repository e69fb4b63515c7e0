//! Keeps a container's attachments in step with its state: present while it runs, and gone once it stops.

use std::fs;
use std::path::PathBuf;

use axum::http::{Method, StatusCode};
use swarm_api::{ContainerConfig, ContainerDetails, ContainerState};
use swarm_node::{AttachOptions, Attachment, AttachmentStatus};
use swarm_state::api_objects;

use super::{engine_networks, files, pause, policy, ports};
use crate::api::app::AppState;
use crate::api::app::records::{Endpoint, Locked, Record};
use crate::api::error::ApiError;
use crate::engine::Engine;
use crate::engine::kind::{Labelled as _, is_running, process_dir};

/// Brings a container's networking in line with its current state in the engine.
pub(super) async fn reconcile(
    app: &AppState,
    engine: &Engine,
    locked: &mut Locked<'_>,
) -> Result<(), ApiError> {
    let Some(details) = engine.inspect(&locked.record.container).await? else {
        return remove(app, engine, locked, &ContainerDetails::default()).await;
    };

    // A container with a pause container always needs its record. Any other needs it only while it is in an
    // overlay network.
    if !locked.record.has_pause() && locked.record.endpoints.is_empty() {
        remove(app, engine, locked, &details).await
    } else if is_running(&details) {
        connect(app, engine, locked, &details).await
    } else if may_start_soon(engine, &details).await? {
        Ok(())
    } else if was_interrupted(app, &locked.record, &details).await {
        start_again(app, engine, locked, &details).await
    } else {
        disconnect(app, engine, locked, &details).await
    }
}

/// Like [`reconcile`], for a request whose response is already decided.
pub(super) async fn reconcile_or_log(app: &AppState, engine: &Engine, locked: &mut Locked<'_>) {
    if let Err(error) = reconcile(app, engine, locked).await {
        let container = &locked.record.container;
        tracing::warn!(
            container,
            error = error.message,
            "cannot update the networks of a container"
        );
    }
}

/// The attachments of a container, in the order of its networks.
pub(super) fn attachments(app: &AppState, record: &Record) -> Vec<Attachment> {
    let mut all = app.node.attachments();
    all.retain(|attachment| attachment.owner == record.container);
    all.sort_by_key(|attachment| {
        record
            .endpoints
            .iter()
            .position(|endpoint| endpoint.network.name == attachment.network)
    });
    all
}

/// The path of the network namespace of a running container.
pub(super) fn namespace_of(details: &ContainerDetails) -> Option<PathBuf> {
    let path = process_dir(details)?.join("ns/net");
    fs::metadata(&path).is_ok().then_some(path)
}

pub(super) async fn prepare_start(
    app: &AppState,
    engine: &Engine,
    locked: &mut Locked<'_>,
    details: &ContainerDetails,
) -> Result<(), ApiError> {
    start_pause(app, engine, locked, details).await?;
    connect(app, engine, locked, details).await
}

/// Attaches a container that has no pause container before its program starts, if the engine can
/// create its namespace separately. Podman can; Docker needs a [gate](super::resolver_gate).
pub(super) async fn prepare_own_namespace(
    app: &AppState,
    engine: &Engine,
    locked: &mut Locked<'_>,
) -> Result<(), ApiError> {
    if !engine.is_podman() {
        return Ok(());
    }

    // This fails if the container is already initialized. `start` reports all other errors.
    let id = &locked.record.container;
    let path = format!("/v4.0.0/libpod/containers/{id}/init");
    let _ = engine.call(Method::POST, &path).await;

    match engine.inspect(id).await? {
        Some(details) if details.state.pid != 0 => connect(app, engine, locked, &details).await,
        _ => Ok(()),
    }
}

pub(super) async fn start_pause(
    app: &AppState,
    engine: &Engine,
    locked: &mut Locked<'_>,
    details: &ContainerDetails,
) -> Result<(), ApiError> {
    if !pause::of(app, &locked.record).is_running().await {
        detach_all(app, &locked.record).await?;
        engine_networks::join_outdated(app, engine, locked, details.name()).await?;
        let settings = &locked.record.settings();
        let default_addr = engine_networks::default_host_addr(engine, &locked.record).await?;
        locked.record.ports = ports::select(settings, details, default_addr).await?;
        locked.record.is_up = true;
        locked.save().await?;
        pause::start(app, engine, &locked.record).await?;
    }
    Ok(())
}

/// Updates the attachments and `/etc` files of a container whose namespace exists, to match its record.
async fn connect(
    app: &AppState,
    engine: &Engine,
    locked: &mut Locked<'_>,
    details: &ContainerDetails,
) -> Result<(), ApiError> {
    // A renamed container has to join all of its networks again.
    if !engine_networks::outdated(&locked.record, details.name()).is_empty() {
        detach_all(app, &locked.record).await?;
        engine_networks::join_outdated(app, engine, locked, details.name()).await?;
    }

    let before = locked.record.clone();
    let record = &mut locked.record;
    engine_networks::refresh(app, engine, record).await?;

    // Docker doesn't publish ports unless the container is in one of its own non-internal networks, so we do
    // it instead.
    if !record.has_pause() {
        if ports::are_published_by_engine(details) {
            record.ports.clear();
        } else if record.ports.is_empty() {
            let default_addr = engine_networks::default_host_addr(engine, record).await?;
            let settings = &requested_settings(record, details);
            record.ports = ports::select(settings, details, default_addr).await?;
        }
    }

    let namespace = find_namespace(app, record, details).await?;
    engine_networks::remove_dead_ends(engine, record, details, &namespace).await?;

    let mut engine_dns = engine_networks::dns_servers(engine, record, details);

    // Internal networks don't resolve external names, but the container can still reach the outside through
    // the default bridge, so keep using the engine's resolvers.
    let is_internal = record
        .endpoints
        .iter()
        .all(|endpoint| endpoint.network.internal);
    if engine_dns.is_empty() && is_internal && !record.has_pause() {
        engine_dns = files::engine_dns_servers(record, details).await;
    }

    let defaults = app
        .node
        .raw()
        .name_defaults()
        .await
        .map_err(|error| ApiError::new(StatusCode::BAD_GATEWAY, error.to_string()))?;

    let mut shared = shared_options(record, namespace, details)?;
    shared.namespace_dns_servers.clone_from(&engine_dns);
    shared.runtime_holds_ports = engine.is_podman() && !record.has_pause();
    if shared.dns_servers.is_empty() {
        shared.dns_servers.clone_from(&defaults.servers);
    }
    let attached = attach_all(app, engine, record, &shared, details).await?;

    record.is_up = true;
    record.exposed_ports = ports::exposed(&record.settings(), details);
    if record.has_pause() {
        files::write_own(
            &app.containers.dir_of(record),
            record,
            &attached,
            &engine_dns,
            &defaults,
        )
        .await?;
    } else {
        files::replace_dns_servers(record, details, &attached).await?;
    }

    if *record != before {
        locked.save().await?;
    }
    Ok(())
}

/// Attaches the recorded networks and detaches the others. The gateway interface lasts as long as one
/// attachment does, so the order keeps the connections that use it.
async fn attach_all(
    app: &AppState,
    engine: &Engine,
    record: &Record,
    shared: &AttachOptions,
    details: &ContainerDetails,
) -> Result<Vec<AttachmentStatus>, ApiError> {
    if needs_gateway_alone(app, engine, record).await? {
        let gateway = app.node.raw().attach_gateway(shared.clone()).await;
        detach_disconnected(app, record).await?;
        return Ok(vec![gateway?]);
    }

    // Attaching is idempotent, so this covers existing networks as well as new ones.
    detach_disconnected(app, record).await?;
    let mut attached = Vec::new();
    for endpoint in &record.endpoints {
        let options = endpoint_options(shared.clone(), record, endpoint, details);
        attached.push(app.node.attach(options).await?.status().clone());
    }

    app.node.raw().detach_gateway(&record.container).await?;
    Ok(attached)
}

/// Whether a container has left its last overlay network for a bridge. The engine cannot take over its
/// ports, because they are fixed when a container is created, and the pause container has none.
async fn needs_gateway_alone(
    app: &AppState,
    engine: &Engine,
    record: &Record,
) -> Result<bool, ApiError> {
    // A container without ports can do without the gateway, and so can also start outside a swarm.
    let is_in_swarm = app.node.status().state == swarm_node::State::Active;
    if !record.endpoints.is_empty() || (record.ports.is_empty() && !is_in_swarm) {
        return Ok(false);
    }
    engine_networks::has_external_bridge(engine, record).await
}

/// Returns the path of the container's network namespace, going through its pause container if it has one.
pub(super) async fn find_namespace(
    app: &AppState,
    record: &Record,
    details: &ContainerDetails,
) -> Result<PathBuf, ApiError> {
    let mut namespace = None;
    if record.has_pause() {
        namespace = pause::of(app, record).path().await.ok();
    }
    let Some(namespace) = namespace.or_else(|| namespace_of(details)) else {
        let text = "cannot open the network namespace of the container, because it has exited or this \
            daemon cannot see its process. Create the container with --network instead";
        return Err(ApiError::new(StatusCode::CONFLICT, text));
    };
    Ok(namespace)
}

/// Detaches the container from any network that is no longer in its record.
async fn detach_disconnected(app: &AppState, record: &Record) -> Result<(), ApiError> {
    for attachment in attachments(app, record) {
        if record
            .endpoints
            .iter()
            .all(|endpoint| endpoint.network.name != attachment.network)
        {
            attachment.detach().await?;
        }
    }
    Ok(())
}

/// Hands `resolv.conf` and the published ports back to the engine, which sets them up when it connects a
/// container that has no pause container. The next [`reconcile`] takes over what the engine has not.
pub(super) async fn make_way_for_engine(
    app: &AppState,
    record: &mut Record,
    details: &ContainerDetails,
) -> Result<(), ApiError> {
    files::restore_dns_servers(record, details).await;

    for attachment in attachments(app, record) {
        let mut options = attachment.options.clone();
        if !options.host_ports.is_empty() {
            options.host_ports.clear();
            app.node.attach(options).await?;
        }
    }
    Ok(())
}

/// The options that are the same in all of a container's networks.
fn shared_options(
    record: &Record,
    namespace: PathBuf,
    details: &ContainerDetails,
) -> Result<AttachOptions, ApiError> {
    let mut options = AttachOptions::namespace(details.name(), namespace, "");
    options.owner = Some(record.container.clone());
    options.access = policy::parse(&details.config)?;

    let servers = requested_settings(record, details).host_config.dns;
    options.dns_servers = servers
        .iter()
        .filter_map(|addr| addr.parse().ok())
        .collect();

    // All attachments share the ports, so that any of them can be detached.
    options.host_ports.clone_from(&record.ports);
    options.keeps_connections = true;
    Ok(options)
}

fn endpoint_options(
    mut options: AttachOptions,
    record: &Record,
    endpoint: &Endpoint,
    details: &ContainerDetails,
) -> AttachOptions {
    options.network = endpoint.network.as_ref().to_owned();
    options.addresses.clone_from(&endpoint.addresses);
    options.mac = endpoint.mac;

    // As in Docker, the short ID and the hostname resolve too.
    let hostname = requested_settings(record, details).hostname;
    options.aliases.clone_from(&endpoint.aliases);
    options.aliases_are_optional = true; // Docker starts the container even if a service has one
    options.aliases.push(format!("{:.12}", record.container));
    if !hostname.is_empty() {
        options.aliases.push(hostname);
    }
    options
}

/// The network settings that the user has asked for. The engine has them, unless we took them out of the request.
fn requested_settings(record: &Record, details: &ContainerDetails) -> ContainerConfig {
    record.settings.clone().unwrap_or_else(|| ContainerConfig {
        host_config: details.host_config.clone(),
        ..details.config.clone()
    })
}

/// Whether Podman is about to restart the container, or has initialized it but not yet started it.
async fn may_start_soon(engine: &Engine, details: &ContainerDetails) -> Result<bool, ApiError> {
    let has_policy = !matches!(details.host_config.restart_policy.name.as_str(), "" | "no");
    if !engine.is_podman() || !has_policy {
        return Ok(engine.is_podman() && details.state.pid != 0);
    }

    // Only the libpod API distinguishes `stopped` (restart policy not applied yet) from `exited`.
    let path = format!("/v4.0.0/libpod/containers/{}/json", details.id);
    let own: LibpodContainer = engine.get(&path).await?;
    Ok(matches!(
        own.state.status.as_str(),
        "stopped" | "initialized" | "running"
    ))
}

/// Whether a host or engine restart killed a container that should always run. The engine cannot restart it
/// itself, because the pause container that held its namespace is gone too.
async fn was_interrupted(app: &AppState, record: &Record, details: &ContainerDetails) -> bool {
    let policy = details.host_config.restart_policy.name.as_str();
    let should_run =
        record.is_up && details.state.has_run() && matches!(policy, "always" | "unless-stopped");
    should_run && record.has_pause() && !pause::of(app, record).is_running().await
}

async fn start_again(
    app: &AppState,
    engine: &Engine,
    locked: &mut Locked<'_>,
    details: &ContainerDetails,
) -> Result<(), ApiError> {
    if let Err(error) = prepare_start(app, engine, locked, details).await {
        // Stop the pause container so that this still counts as interrupted and is retried, for example once
        // there is a leader.
        pause::stop(app, engine, &locked.record).await?;
        return Err(error);
    }

    let path = format!("/containers/{}/start", locked.record.container);
    engine.call(Method::POST, &path).await
}

async fn disconnect(
    app: &AppState,
    engine: &Engine,
    locked: &mut Locked<'_>,
    details: &ContainerDetails,
) -> Result<(), ApiError> {
    // Save this before stopping the pause container, or a crash in between would look like an interruption.
    // If saving fails, the cleanup still goes ahead and the error is returned afterwards.
    locked.record.is_up = false;
    locked.record.ports.clear();
    files::restore_dns_servers(&mut locked.record, details).await;
    let saved = locked.save().await;

    detach_all(app, &locked.record).await?;
    if locked.record.has_pause() {
        pause::stop(app, engine, &locked.record).await?;
    }
    if !locked.record.engine_endpoints.is_empty() {
        engine_networks::refresh(app, engine, &mut locked.record).await?;
        locked.save().await?;
    }
    saved
}

async fn remove(
    app: &AppState,
    engine: &Engine,
    locked: &mut Locked<'_>,
    details: &ContainerDetails,
) -> Result<(), ApiError> {
    files::restore_dns_servers(&mut locked.record, details).await;
    detach_all(app, &locked.record).await?;
    if locked.record.has_pause() {
        pause::remove(app, engine, &locked.record).await?;
    }
    locked.delete().await;
    Ok(())
}

pub(super) async fn detach_all(app: &AppState, record: &Record) -> Result<(), ApiError> {
    for attachment in attachments(app, record) {
        attachment.detach().await?;
    }
    Ok(app.node.raw().detach_gateway(&record.container).await?)
}

api_objects! {
    /// A container in Podman's own API, where the other fields differ from Docker's.
    struct LibpodContainer {
        state: ContainerState = "State",
    }
}
