//! A container's overlay interfaces, published ports and files in `/etc`.
//!
//! They are set up together, and a stamp file then holds a hash of everything that they depend on. It is emptied
//! before anything is changed, so an interrupted change is seen like any other difference. Comparing the files
//! themselves would not do, because a container may edit them.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use axum::http::StatusCode;
use swarm_api::{ContainerConfig, ContainerDetails, sha256_hex};
use swarm_io::files::{discard, with};
use swarm_node::{AttachOptions, AttachmentStatus, HostPort, runtime::restore_forwarding};

use super::observe::{Snapshot, inode};
use super::plan::{Attached, Namespace, Phase};
use super::{
    aliases, default_route, engine_networks, engine_ports, files, membership, pause, policy, ports,
    resolv_conf,
};
use crate::api::app::AppState;
use crate::api::app::records::{Endpoint, Record, Request, cannot_write};
use crate::api::error::ApiError;
use crate::engine::Engine;
use crate::engine::kind::Labelled as _;

/// The attachments of a container, including one that has only the gateway.
pub(super) fn of(app: &AppState, record: &Record) -> Vec<AttachmentStatus> {
    app.node.raw().attachments_of(&record.container)
}

/// The published ports, which all of a container's attachments share.
pub(super) fn ports(present: &[AttachmentStatus]) -> Vec<HostPort> {
    let ports = present.iter().map(|status| &status.options.host_ports);
    ports
        .max_by_key(|ports| ports.len())
        .cloned()
        .unwrap_or_default()
}

/// A text that changes when the node drops or replaces one of these attachments, or enters or leaves a swarm.
pub(super) fn outline(app: &AppState, present: &[AttachmentStatus]) -> String {
    let ids = BTreeSet::from_iter(present.iter().map(AttachmentStatus::id));
    format!("{} {ids:?}", is_in_swarm(app))
}

pub(super) async fn observe(
    app: &AppState,
    record: &Record,
    seen: &Snapshot,
    present: &[AttachmentStatus],
) -> Attached {
    let Ok(saved) = with(&stamp_path(app, record), |path| fs::read(path)).await else {
        return if present.is_empty() {
            Attached::No
        } else {
            Attached::Partly
        };
    };

    for (namespace, path) in &seen.namespaces {
        if saved == stamp(app, record, seen, path, present).as_bytes() {
            return Attached::To(*namespace);
        }
    }
    Attached::Partly
}

/// Must be called before changing anything that [`attach`] has set up.
pub(super) async fn invalidate(app: &AppState, record: &Record) -> Result<(), ApiError> {
    write_stamp(app, record, String::new()).await
}

/// Makes a namespace match the record. `ports` are those that this run has had so far.
pub(super) async fn attach(
    app: &AppState,
    record: &Record,
    seen: &Snapshot,
    namespace: Namespace,
    ports: &[HostPort],
) -> Result<(), ApiError> {
    let Snapshot {
        engine, details, ..
    } = seen;
    let is_in_use = seen
        .container
        .as_ref()
        .is_some_and(|container| container.phase == Phase::Running(namespace));
    let Some(namespace) = seen.namespaces.get(&namespace) else {
        let text = "cannot open the network namespace of the container, because this daemon cannot \
            see its process. Create the container with --network instead";
        return Err(ApiError::new(StatusCode::CONFLICT, text));
    };
    invalidate(app, record).await?;

    if !engine_networks::is_leaving(record, seen) {
        default_route::step_back(namespace).await;
    }
    engine_networks::remove_dead_ends(seen, namespace).await?;

    // Internal networks don't resolve external names, but the container can still reach the outside through
    // the default bridge, so keep using the engine's resolvers.
    let dir = app.containers.dir_of(record);
    let mut engine_dns = engine_networks::dns_servers(seen);
    let is_internal = record
        .endpoints
        .iter()
        .all(|endpoint| endpoint.network.internal);
    if engine_dns.is_empty() && is_internal && !record.has_pause() {
        engine_dns = resolv_conf::engine_dns_servers(&dir, details).await;
    }

    let defaults = app.node.raw().name_defaults().await;
    let defaults =
        defaults.map_err(|error| ApiError::new(StatusCode::BAD_GATEWAY, error.to_string()))?;

    let mut shared = shared_options(record, namespace.clone(), details)?;
    shared.host_ports = select_ports(record, seen, ports).await?;
    if membership::is_outside(app) && record.endpoints.is_empty() {
        engine_ports::give_up_ours(record, seen, is_in_use, &mut shared.host_ports).await?;
    }
    shared.namespace_dns_servers.clone_from(&engine_dns);
    shared.runtime_holds_ports =
        engine.is_podman() && (!record.has_pause() || ports::has_bindings(&seen.pause_details));
    if shared.dns_servers.is_empty() {
        shared.dns_servers.clone_from(&defaults.servers);
    }

    // Once a running container is connected, its sysctls are its own.
    let is_new = record.has_pause() && (!details.state.running || of(app, record).is_empty());

    // A network that fails does not keep the container from resolving names in the others.
    let mut attached = Vec::new();
    let result = attach_all(app, record, seen, &shared, &mut attached).await;
    if result.is_err() && attached.is_empty() {
        return result;
    }
    if is_new {
        // Podman does not report the sysctls of a container.
        let mut config = details.host_config.clone();
        config.sysctls = record.settings().host_config.sysctls;
        let enabled = restore_forwarding(namespace, &config).await;
        enabled.map_err(|error| pause::failed(&error))?;
    }
    if record.has_pause() {
        if !is_in_use {
            files::forget_edits(&dir).await?;
        }
        files::write_own(&dir, record, seen, &attached, &engine_dns, &defaults).await?;
    } else {
        let of_engine = [engine_dns, shared.dns_servers].concat();
        resolv_conf::take_over(&dir, details, &attached, of_engine).await?;
    }

    result?;
    write_stamp(app, record, stamp(app, record, seen, namespace, &attached)).await
}

pub(super) async fn detach(
    app: &AppState,
    record: &Record,
    details: &ContainerDetails,
) -> Result<(), ApiError> {
    // A full disk must not keep the addresses, and a missing attachment makes the stamp wrong anyway.
    let _ = invalidate(app, record).await;
    detach_except(app, record, &[]).await?;
    app.node.raw().detach_gateway(&record.container).await?;

    resolv_conf::hand_back(&app.containers.dir_of(record), details).await?;
    discard(&stamp_path(app, record)).await;
    Ok(())
}

/// Decides whether the container's names resolve for the other members of its overlay networks.
pub(super) async fn set_ready(
    app: &AppState,
    record: &Record,
    is_ready: bool,
) -> Result<(), ApiError> {
    for attachment in app.node.attachments() {
        if attachment.owner == record.container {
            attachment.set_ready(is_ready).await?;
        }
    }
    Ok(())
}

/// Hands `resolv.conf` and the published ports back to the engine, which sets them up when it connects a
/// container that was created with them. The next [`attach`] takes over what the engine has not.
pub(super) async fn hand_back(
    app: &AppState,
    record: &Record,
    details: &ContainerDetails,
) -> Result<(), ApiError> {
    resolv_conf::hand_back(&app.containers.dir_of(record), details).await?;

    for AttachmentStatus { mut options, .. } in of(app, record) {
        if !options.host_ports.is_empty() {
            options.host_ports.clear();
            app.node.attach(options).await?;
        }
    }
    Ok(())
}

/// Docker doesn't publish ports unless the container is in one of its own non-internal networks, so we do it
/// instead.
async fn select_ports(
    record: &Record,
    seen: &Snapshot,
    previous: &[HostPort],
) -> Result<Vec<HostPort>, ApiError> {
    if ports::are_published_by_engine(seen.owner(record)) {
        return Ok(Vec::new());
    }
    if !previous.is_empty() {
        return Ok(previous.to_vec());
    }

    let default_addr = engine_networks::default_host_addr(&seen.engine, record).await?;
    let settings = requested_settings(record, &seen.details);
    ports::select(&ports::requested(&settings, &seen.details), default_addr).await
}

/// Attaches the recorded networks and detaches the others. The gateway interface lasts as long as one
/// attachment does, so the order keeps the connections that use it.
async fn attach_all(
    app: &AppState,
    record: &Record,
    seen: &Snapshot,
    shared: &AttachOptions,
    attached: &mut Vec<AttachmentStatus>,
) -> Result<(), ApiError> {
    if needs_gateway_alone(app, &seen.engine, record, shared).await? {
        let gateway = app.node.raw().attach_gateway(shared.clone()).await;
        detach_except(app, record, &[]).await?;
        attached.push(gateway?);
        return Ok(());
    }

    // Attaching is idempotent, so this covers existing networks as well as new ones.
    detach_except(app, record, &record.endpoints).await?;
    let mut result = Ok(());
    for endpoint in &record.endpoints {
        let options = endpoint_options(shared.clone(), record, endpoint, &seen.details);
        let status = match app.node.attach(options).await {
            Ok(attachment) => attachment.status().clone(),
            Err(error) => {
                result = result.and(Err(error.into()));
                continue;
            }
        };

        if matches!(&record.request, Some(Request::ConnectOverlay(new)) if new.network.id == endpoint.network.id)
        {
            let chosen = aliases::chosen(endpoint, &seen.details.config);
            result = result.and(aliases::check_granted(app, &chosen, &status));
        }
        attached.push(status);
    }

    result?;
    Ok(app.node.raw().detach_gateway(&record.container).await?)
}

/// Whether a container has left its last overlay network for a bridge. The engine cannot take over its
/// ports unless the pause container was created with them.
async fn needs_gateway_alone(
    app: &AppState,
    engine: &Engine,
    record: &Record,
    options: &AttachOptions,
) -> Result<bool, ApiError> {
    // A container without ports can do without the gateway, and so can also start outside a swarm.
    if !record.endpoints.is_empty() || (options.host_ports.is_empty() && !is_in_swarm(app)) {
        return Ok(false);
    }
    engine_networks::has_external_bridge(engine, record).await
}

/// Detaches the container from all networks except these.
async fn detach_except(app: &AppState, record: &Record, kept: &[Endpoint]) -> Result<(), ApiError> {
    let mut networks =
        BTreeSet::from_iter(of(app, record).into_iter().map(|status| status.network));

    // A locked node lists no attachments, but it can forget one.
    if let Some(Request::DisconnectOverlay(network)) = &record.request {
        networks.insert(network.clone());
    }

    for network in networks {
        if !network.is_empty() && kept.iter().all(|kept| kept.network.name != network) {
            app.node.detach(&record.container, &network).await?;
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
    if record.has_pause() {
        return record.settings();
    }
    ContainerConfig {
        host_config: details.host_config.clone(),
        ..details.config.clone()
    }
}

fn stamp(
    app: &AppState,
    record: &Record,
    seen: &Snapshot,
    namespace: &Path,
    present: &[AttachmentStatus],
) -> String {
    let of_engine = seen
        .networks
        .iter()
        .map(|(name, endpoint)| (name, &endpoint.ip_address));
    let inputs = (
        (namespace, inode(namespace)),
        seen.details.name(),
        &record.endpoints,
        Vec::from_iter(of_engine),
        outline(app, present),
    );
    sha256_hex(&[format!("{inputs:?}").as_bytes()])
}

/// This needs no fsync, because no namespace survives a reboot.
async fn write_stamp(app: &AppState, record: &Record, stamp: String) -> Result<(), ApiError> {
    let written = with(&stamp_path(app, record), |path| fs::write(path, stamp)).await;
    written.map_err(cannot_write)
}

fn stamp_path(app: &AppState, record: &Record) -> PathBuf {
    app.containers.dir_of(record).join("stamp")
}

fn is_in_swarm(app: &AppState) -> bool {
    app.node.status().state == swarm_node::State::Active
}
