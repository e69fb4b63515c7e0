//! Attaches a workload, rolling back on failure.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use swarm_diagnosis::wording::wording;
use swarm_io::blocking;
use swarm_state::{
    Assignment, AttachRequest, NetworkId, RequestError, RequestErrorKind, TaskId,
    election::{ELECTION_TIME, LEADER_TIMEOUT},
};
use tokio::time::timeout;

use super::{
    AttachOptions, AttachmentStatus,
    describe::{new_status, refresh},
    detach::{disconnect, sweep_before, sync},
    device::OpenDevice,
    entry::Entry,
    owner::Attachments,
    readiness::wait_for_tables,
    reports,
    reserve::{check_host_ports, reserve},
    supervisor,
    table::{Source, no_address},
};
use crate::{
    clock,
    worker::{
        leader_requests::RECONNECT_TIME,
        network::{
            endpoint_io::{connect, hosts_in, rejection, until},
            introduction::introduce,
            policy_of_service,
        },
    },
};

/// See [`Node::attach`](crate::Node::attach).
pub(crate) fn attach(
    attachments: Arc<Attachments>,
    options: AttachOptions,
) -> BoxFuture<'static, Result<AttachmentStatus, RequestError>> {
    // This future contains some 260 others. Unboxed, it would be checked and compiled in each crate that awaits it.
    Box::pin(attach_or_repeat(attachments, options))
}

async fn attach_or_repeat(
    attachments: Arc<Attachments>,
    options: AttachOptions,
) -> Result<AttachmentStatus, RequestError> {
    let request = options.to_request(TaskId::from_random(clock::random()));
    request.check()?;
    options.check_access()?;
    let device = open(&options).await?;
    check_policy(&attachments, &options, &device).await?;

    // Runtimes often start a container's replacement without detaching the old one, so free its addresses and
    // ports first.
    sweep_before(&attachments, &options).await;

    // Just after a restart, the namespace may still hold a stale interface that the first pass will remove.
    if !attachments.network.is_enabled() {
        sync(&attachments).await;
    }

    // Calls for the same owner take turns. Repeating an identical call returns the existing attachment, while
    // a call with different options replaces it.
    let owner = options.owner_or_name();
    let _lock = attachments.lock_owner(owner).await;
    let present = attachments.table().find(owner, &options.network);
    if let Some(present) = &present
        && is_same_attachment(&present.options, &options)
        && present.device.identity() == device.identity()
        && is_assigned(&attachments, present.id)
    {
        let state = attachments.state(present);
        if options.keeps_connections && options != *present.current_options(&state) {
            return update(&attachments, present, options).await;
        }
        return repeat(&attachments, present).await;
    }

    let entry = add(
        &attachments,
        Source::Leader,
        &options,
        device,
        present.clone(),
    )
    .await?;
    tracing::debug!(attachment = options.name, network = options.network, id = %entry.id, "waiting for an address");
    let granted = wait_for_grant(&attachments, &entry).await;
    if let Some(granted) = granted.transpose() {
        return finish(&attachments, &entry, granted, present).await;
    }

    tracing::debug!(id = %entry.id, "no leader answers; using a reserved address");

    // There is no leader, so fall back on addresses that the node already holds. They may belong to the
    // attachment being replaced, which therefore has to go first.
    disconnect(&attachments, &entry).await;
    let device = open(&options).await?;
    if let Some(present) = present {
        disconnect(&attachments, &present).await;
        sync(&attachments).await;
    }

    let entry = add(&attachments, Source::Substitute, &options, device, None).await?;
    let assignment = attachments.cluster.assignment().ok_or_else(lost);
    finish(&attachments, &entry, assignment, None).await
}

/// Compares options, ignoring `aliases_are_optional` because it has no effect once the aliases are granted,
/// and whatever [`update`] can change.
fn is_same_attachment(present: &AttachOptions, wanted: &AttachOptions) -> bool {
    let mut wanted = wanted.clone();
    wanted.aliases_are_optional = present.aliases_are_optional;
    if wanted.keeps_connections {
        wanted.host_ports.clone_from(&present.host_ports);
        wanted.dns_servers.clone_from(&present.dns_servers);
        wanted
            .namespace_dns_servers
            .clone_from(&present.namespace_dns_servers);
    }
    *present == wanted
}

pub(super) async fn open(options: &AttachOptions) -> Result<OpenDevice, RequestError> {
    let options = options.clone();
    Ok(blocking(move || OpenDevice::open(&options)).await?)
}

/// The data plane checks this too, but by then a replacement has already disconnected its predecessor.
async fn check_policy(
    attachments: &Attachments,
    options: &AttachOptions,
    device: &OpenDevice,
) -> Result<(), RequestError> {
    let Some(netns) = device.netns().cloned() else {
        return Ok(());
    };

    let assignment = attachments.cluster.assignment();
    let of_service = options
        .service
        .as_ref()
        .and_then(|name| policy_of_service(assignment.as_deref()?, name));
    let policy = of_service.unwrap_or(&options.access).clone();
    blocking(move || overlay_dataplane::check_policy(&netns, &policy))
        .await
        .map_err(rejection)
}

pub(super) async fn add(
    attachments: &Arc<Attachments>,
    source: Source,
    options: &AttachOptions,
    device: OpenDevice,
    replaced: Option<Arc<Entry>>,
) -> Result<Arc<Entry>, RequestError> {
    let table = Arc::clone(attachments);
    let options = options.clone();
    blocking(move || reserve(&table, source, options, device, replaced.as_deref())).await
}

/// Connects an entry whose addresses have been granted, or removes it if anything has failed.
async fn finish(
    attachments: &Arc<Attachments>,
    entry: &Arc<Entry>,
    granted: Result<Arc<Assignment>, RequestError>,
    replaced: Option<Arc<Entry>>,
) -> Result<AttachmentStatus, RequestError> {
    let result = match granted {
        Ok(assignment) => complete(attachments, entry, assignment, replaced).await,
        Err(error) => Err(error),
    };

    match &result {
        Ok(status) => {
            let AttachmentStatus { network, id, .. } = status;
            tracing::info!(attachment = entry.options.name, network, %id, "attached");
        }
        Err(_) => {
            disconnect(attachments, entry).await;
            sync(attachments).await;
        }
    }
    result
}

fn is_assigned(attachments: &Attachments, id: TaskId) -> bool {
    let assignment = attachments.cluster.assignment();
    assignment.is_some_and(|assignment| assignment.attachment(id).is_some())
}

/// Changes the options that only concern this node, and leaves the interface in place.
pub(super) async fn update(
    attachments: &Attachments,
    entry: &Entry,
    options: AttachOptions,
) -> Result<AttachmentStatus, RequestError> {
    check_host_ports(attachments, &options, &entry.device, Some(entry.id))?;

    let before = attachments.status(entry).ok_or_else(lost)?;
    let status = AttachmentStatus {
        options,
        ..before.clone()
    };
    attachments.set_status(entry, status).await?;

    let updated = repeat(attachments, entry).await;
    if updated.is_err() {
        attachments.set_status(entry, before).await?;
        repeat(attachments, entry).await?;
    }
    updated
}

/// Handles a repeated call, which needs no leader.
pub(super) async fn repeat(
    attachments: &Attachments,
    entry: &Entry,
) -> Result<AttachmentStatus, RequestError> {
    connect(&attachments.network, entry.id, attachments.workload(entry)).await?;
    let status = attachments.status(entry).ok_or_else(lost)?;
    Ok(refresh(attachments, status))
}

/// Saves, connects and publishes the entry. On error, the caller must disconnect it.
async fn complete(
    attachments: &Arc<Attachments>,
    entry: &Arc<Entry>,
    assignment: Arc<Assignment>,
    replaced: Option<Arc<Entry>>,
) -> Result<AttachmentStatus, RequestError> {
    if let Some(replaced) = replaced {
        disconnect(attachments, &replaced).await;
    }

    warn_about_missing_aliases(entry, &assignment);

    // Save the record before touching the kernel, so that the next worker can find the namespace if this one stops.
    let status = new_status(entry, &assignment).ok_or_else(lost)?;
    attachments.save(entry, &status).await?;
    connect(&attachments.network, entry.id, attachments.workload(entry)).await?;

    let status = refresh(attachments, status);
    attachments.apply(|table| table.set_status(entry, status.clone()));
    supervisor::spawn(attachments, Arc::clone(entry), false);

    // The workload may start as soon as we return, so give everything a moment to settle. The attachment
    // already works, so a timeout is not an error.
    let _ = timeout(SETTLE_TIMEOUT, async {
        wait_for_tables(attachments, entry.id, status.is_ready).await;
        wait_for_peers(attachments, &assignment, status.network_id).await;
        wait_until_saved(attachments, entry.id).await;
        reports::wait_until_reported(attachments, entry).await;
    })
    .await;
    introduce(&attachments.cluster, &attachments.network, entry.id).await;
    Ok(status)
}

/// Waits for an assignment that contains the entry's addresses. Returns `None` if there is no leader and the
/// workload should start on a substitute grant.
async fn wait_for_grant(
    attachments: &Attachments,
    entry: &Entry,
) -> Result<Option<Arc<Assignment>>, RequestError> {
    let mut assignments = attachments.cluster.assignment.subscribe();
    let request = entry.request(&attachments.state(entry));
    let start = clock::instant();

    loop {
        let table_changed = attachments.changed();
        let session_changed = attachments.leader.changed();

        // A grant with this id may be left over from the workload's previous run, so it has to match the
        // request as well.
        let assignment = assignments.latest();
        let granted = assignment.filter(|assignment| assignment.attachment(entry.id).is_some());
        let grant = granted
            .as_ref()
            .and_then(|assignment| assignment.attachment(entry.id));
        if grant.is_some_and(|grant| request.is_confirmed_by(grant)) {
            return Ok(granted);
        }

        let waited = clock::instant().saturating_duration_since(start);
        let is_late = waited >= LEADER_TIMEOUT;
        let refusal = attachments.state(entry).refusal.clone();
        match refusal {
            Some(error) if error.kind != RequestErrorKind::Unavailable => return Err(error),
            Some(error) if is_late => {
                let text = format!("{}; try again", wording().message(&error));
                return Err(RequestError::new(error.kind, text));
            }
            // Fall back only when there is no leader, since a leader might reject the request. The workload's
            // previous grant can be used right away, but a substitute may lack its DNS names, so wait out an
            // election first.
            None if is_late || !attachments.leader.has_session() => {
                if granted.is_some() {
                    return Ok(granted);
                }
                if waited >= ELECTION_TIME && has_substitute(attachments, &request) {
                    return Ok(None);
                }
                if is_late {
                    return Err(no_address(&entry.options));
                }
            }
            // `leader_sync` retries transient rejections.
            Some(_) | None => {}
        }

        let next_deadline = [ELECTION_TIME, LEADER_TIMEOUT]
            .into_iter()
            .find(|limit| waited < *limit)
            .map(|limit| start + limit);
        tokio::select! {
            () = assignments.changed() => {}
            () = table_changed => {}
            () = session_changed => {
                let _ = timeout(RECONNECT_TIME, attachments.leader.session()).await;
            }
            () = until(next_deadline) => {}
        }
    }
}

fn has_substitute(attachments: &Attachments, request: &AttachRequest) -> bool {
    let assignment = attachments.own_assignment();
    assignment.is_some_and(|assignment| attachments.table().has_substitute(&assignment, request))
}

fn warn_about_missing_aliases(entry: &Entry, assignment: &Assignment) {
    let Some(grant) = assignment.attachment(entry.id) else {
        return;
    };

    let attachment = &entry.options.name;
    // The first requested name is the attachment's own, and the others are its aliases.
    for alias in grant.requested_names.iter().skip(1) {
        if !grant.interface.aliases.contains(alias) && grant.service_name.as_ref() != Some(alias) {
            tracing::warn!(
                attachment,
                alias,
                "leaving out an alias that belongs to a service"
            );
        }
    }
}

/// Waits for the network's gossip records, which a node fetches from a peer when its first workload joins.
/// Until they arrive, the workload's DNS lookups would fail.
async fn wait_for_peers(attachments: &Attachments, assignment: &Assignment, network: NetworkId) {
    let has_living_peer = hosts_in(assignment, network).into_iter().any(|node| {
        node != assignment.node
            && assignment
                .nodes
                .iter()
                .any(|peer| peer.id == node && !peer.down)
    });
    if !has_living_peer || attachments.network.knows_peer_in(network) {
        return;
    }

    let mut tables = attachments.network.changes();
    tables
        .wait_until(|()| attachments.network.knows_peer_in(network))
        .await;
    attachments.network.data_plane.sync().await;
}

/// Waits for the grant to reach the saved assignment, which is all that a daemon has if it restarts without a
/// leader.
async fn wait_until_saved(attachments: &Attachments, id: TaskId) {
    let mut saved = attachments.cluster.saved_assignment.subscribe();
    saved
        .wait_until(|assignment| {
            assignment
                .as_ref()
                .is_some_and(|assignment| assignment.attachment(id).is_some())
        })
        .await;
}

fn lost() -> RequestError {
    let text = "the managers removed the attachment in the meantime; try again";
    RequestError::new(RequestErrorKind::Unavailable, text)
}

/// Bounds the wait for gossip and the disk, which normally takes a few milliseconds.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(1);
