//! Attaches a workload: completely, or not at all.

use std::{sync::Arc, time::Duration};

use swarm_io::blocking;
use swarm_state::{Assignment, AttachRequest, NetworkId, RequestError, RequestErrorKind, TaskId};
use tokio::time::{sleep, timeout};

use super::{
    detach::{disconnect, sweep, sync},
    device::OpenDevice,
    readiness::wait_for_tables,
    reserve::{Source, no_address, reserve},
    status::{new_status, refresh},
    supervisor,
    table::{Attachments, Entry},
};
use crate::{
    attachment::{AttachOptions, AttachmentStatus},
    clock,
    worker::network::{
        endpoint_io::{connect, hosts_in},
        introduction::introduce,
    },
};

/// Time for the leader's answer. An election takes 1 to 2 s.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// See [`Node::attach`](crate::Node::attach).
pub(crate) async fn attach(
    attachments: Arc<Attachments>,
    options: AttachOptions,
) -> Result<AttachmentStatus, RequestError> {
    let request = options.to_request(TaskId::from_random(clock::random()));
    request.check()?;
    options.check_access()?;
    let device = open(&options).await?;

    // Runtimes often do not detach a container before they start its successor, which needs its
    // addresses and ports.
    sweep(&attachments).await;

    // After a restart, the namespace may still have the interface of a former attachment.
    if !attachments.network.is_enabled() {
        sync(&attachments).await;
    }

    let owner = options.owner_or_name();
    let _lock = attachments.lock_owner(owner).await;
    let present = attachments.find(owner, &options.network);
    if let Some(present) = &present
        && is_same_attachment(&present.options, &options)
        && present.device.identity() == device.identity()
        && is_assigned(&attachments, present.id)
    {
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
    let granted = wait_for_grant(&attachments, &entry).await;
    if let Some(granted) = granted.transpose() {
        return finish(&attachments, &entry, granted, present).await;
    }

    // There is no leader, so the workload starts on addresses that the node already has. Those may be
    // the ones of the attachment that it replaces.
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

/// Whether aliases are optional matters only while they are granted, so it is no reason to reconnect.
fn is_same_attachment(present: &AttachOptions, wanted: &AttachOptions) -> bool {
    let mut wanted = wanted.clone();
    wanted.aliases_are_optional = present.aliases_are_optional;
    *present == wanted
}

async fn open(options: &AttachOptions) -> Result<OpenDevice, RequestError> {
    let options = options.clone();
    Ok(blocking(move || OpenDevice::open(&options)).await?)
}

async fn add(
    attachments: &Arc<Attachments>,
    source: Source,
    options: &AttachOptions,
    device: OpenDevice,
    replaced: Option<Arc<Entry>>,
) -> Result<Arc<Entry>, RequestError> {
    let (table, options) = (Arc::clone(attachments), options.clone());
    blocking(move || reserve(&table, source, options, device, replaced.as_deref())).await
}

/// Connects an entry that has been `granted` its addresses, and removes it after any error.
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
    assignment.is_some_and(|it| it.attachment(id).is_some())
}

/// Answers a repeated call, also without a leader.
async fn repeat(
    attachments: &Attachments,
    entry: &Entry,
) -> Result<AttachmentStatus, RequestError> {
    connect(&attachments.network, entry.id, entry.workload()).await?;
    let status = entry.status().ok_or_else(lost)?;
    Ok(refresh(attachments, status))
}

/// The steps after which the caller has to disconnect the entry if they fail.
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

    // The record comes first: if this worker stops, the next one must know the namespace.
    let status = new_status(entry, &assignment).ok_or_else(lost)?;
    attachments.save(entry, &status).await?;
    connect(&attachments.network, entry.id, entry.workload()).await?;

    let status = refresh(attachments, status);
    attachments.set_saved_status(entry, status.clone());
    supervisor::spawn(attachments, Arc::clone(entry), false);

    // The workload may start when this returns. None of these waits is worth an error.
    let _ = timeout(SETTLE_TIMEOUT, async {
        wait_for_tables(attachments, entry.id, status.is_ready).await;
        wait_for_peers(attachments, &assignment, status.network_id).await;
        wait_until_saved(attachments, entry.id).await;
        wait_for_host_ports(attachments, entry).await;
    })
    .await;
    introduce(&attachments.cluster, &attachments.network, entry.id).await;
    Ok(status)
}

/// Waits for an assignment with the addresses of the entry. `None` if there is no leader, and the
/// workload can start on a substitute.
async fn wait_for_grant(
    attachments: &Attachments,
    entry: &Entry,
) -> Result<Option<Arc<Assignment>>, RequestError> {
    let mut assignments = attachments.cluster.assignment.subscribe();
    let mut states = entry.state.subscribe();
    let request = entry.request();
    let start = clock::instant();

    loop {
        let assignment = assignments.borrow_and_update().clone();
        let granted = assignment.filter(|it| it.attachment(entry.id).is_some());
        let grant = granted.as_ref().and_then(|it| it.attachment(entry.id));
        if grant.is_some_and(|grant| request.is_confirmed_by(grant)) {
            return Ok(granted);
        }

        let waited = clock::instant().saturating_duration_since(start);
        let is_late = waited >= LEADER_TIMEOUT;
        let refusal = states.borrow_and_update().refusal.clone();
        match refusal {
            Some(error) if error.kind != RequestErrorKind::Unavailable => return Err(error),
            Some(error) if is_late => {
                let text = format!("{}; try again", error.message);
                return Err(RequestError::new(error.kind, text));
            }
            // A leader that answers can still reject the request, so it is always asked first. The
            // workload's previous grant lacks nothing, whereas a substitute may lack its names.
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
            // A temporary refusal is sent again.
            Some(_) | None => {}
        }

        tokio::select! {
            _ = assignments.changed() => {}
            _ = states.changed() => {}
            () = sleep(SESSION_CHECK_INTERVAL) => {}
        }
    }
}

fn has_substitute(attachments: &Attachments, request: &AttachRequest) -> bool {
    let Some(assignment) = attachments.own_assignment() else {
        return false;
    };

    let entries = attachments.entries.borrow();
    let is_in_use = |id| entries.contains_key(&id) && Some(id) != request.replaces;
    let grants = attachments.grants();
    grants.substitute(&assignment, request, is_in_use).is_some()
}

fn warn_about_missing_aliases(entry: &Entry, assignment: &Assignment) {
    let Some(grant) = assignment.attachment(entry.id) else {
        return;
    };

    let attachment = &entry.options.name;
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

/// Until the managers know the host ports, they would give one to a new service.
async fn wait_for_host_ports(attachments: &Attachments, entry: &Entry) {
    if entry.options.host_ports.is_empty() || !attachments.leader.has_session() {
        return;
    }

    let is_reported = |assignment: &Assignment| {
        let grant = assignment.attachment(entry.id);
        !assignment.allows_reservations || grant.is_none_or(|it| !it.report.host_ports.is_empty())
    };
    let mut assignments = attachments.cluster.assignment.subscribe();
    let _ = assignments
        .wait_for(|it| it.as_deref().is_none_or(is_reported))
        .await;
}

/// With its first workload in a network, a node asks another one for that network's records. A name
/// that the workload looks up before the answer would not exist.
async fn wait_for_peers(attachments: &Attachments, assignment: &Assignment, network: NetworkId) {
    let has_living_peer = hosts_in(assignment, network).into_iter().any(|node| {
        node != assignment.node && assignment.nodes.iter().any(|it| it.id == node && !it.down)
    });
    if !has_living_peer || attachments.network.knows_peer_in(network) {
        return;
    }

    let mut tables = attachments.network.changes();
    let _ = tables
        .wait_for(|()| attachments.network.knows_peer_in(network))
        .await;
    attachments.network.data_plane.sync().await;
}

/// A daemon that starts without a leader takes the addresses from the saved assignment.
async fn wait_until_saved(attachments: &Attachments, id: TaskId) {
    let mut saved = attachments.cluster.saved_assignment.subscribe();
    let _ = saved
        .wait_for(|it| it.as_ref().is_some_and(|it| it.attachment(id).is_some()))
        .await;
}

fn lost() -> RequestError {
    let text = "the managers have removed the attachment meanwhile; try again";
    RequestError::new(RequestErrorKind::Unavailable, text)
}

/// How long a workload waits for a new leader before it starts on a substitute.
const ELECTION_TIME: Duration = Duration::from_secs(2);
const SESSION_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Time for the gossip and the disk, which usually need a few milliseconds.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(1);
