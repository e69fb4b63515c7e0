//! Reconciles the assignment with the local attachment table, by asking the leader to grant new attachments
//! and to keep or release removed ones. Pending changes are batched into one Raft entry.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use swarm_diagnosis::wording::wording;
use swarm_io::is_new_failure;
use swarm_state::{
    Assignment, AttachRequest, Id, RequestError, RequestErrorKind, TaskId,
    worker::{GrantChange, VoidGrants},
};
use tokio::time::sleep;

use super::owner::Attachments;
use crate::{
    clock,
    rpc::session::{Request, Response},
    worker::network::endpoint_io::until,
};

/// Recently sent changes that should not be resent yet, keyed by grant or network.
#[derive(Default)]
struct Pauses(BTreeMap<Id, Pause>);

/// The delay before one change may be sent again. A workload keeps its id when it restarts, so the delay applies only
/// to the same change of the same grant version.
struct Pause {
    change: GrantChange,
    version: Option<u64>,
    end: Instant,
}

/// Runs until the worker stops.
pub(super) async fn run(attachments: Arc<Attachments>) {
    let mut assignments = attachments.cluster.assignment.subscribe();
    let mut tables = attachments.subscribe();
    let mut pauses = Pauses::default();
    let mut saved = VoidGrants::default();

    loop {
        // Wait for a session before planning, so that we don't request attachments whose callers have since
        // given up.
        let session = attachments.leader.session().await;
        pauses.expire();
        tables.mark_unchanged();

        let Some(assignment) = assignments.latest() else {
            assignments.changed().await;
            continue;
        };
        let mut changes = attachments.plan(&assignment);
        changes.retain(|change| !pauses.contains(change, &assignment));

        // The node must have recorded that it no longer uses a grant before the leader may give its addresses
        // away. Otherwise it could start a workload on them after a restart.
        for unsaved in save(&attachments, &mut saved, &mut changes).await {
            pauses.insert(unsaved, &assignment, SLOW_RETRY_INTERVAL);
        }

        let Some((request, sent)) = next_request(changes) else {
            tokio::select! {
                () = assignments.changed() => {}
                () = tables.changed() => {}
                () = until(pauses.first_end()) => {}
                () = sleep(EXPIRY_CHECK_INTERVAL) => {}
            }
            continue;
        };

        // A successful response lists the changes that were rejected, so it is usually empty.
        let Some(Ok(Response::Refused(refused))) = session.ask(request).await else {
            sleep(RETRY_INTERVAL).await;
            continue;
        };

        for change in sent {
            let refusal = refused
                .iter()
                .find(|refusal| Id::from(refusal.0) == subject(&change));
            let pause = match (refusal, &change) {
                (Some((id, error)), _) => handle_refusal(&attachments, *id, error.clone()),
                (None, GrantChange::Spares(..)) => SLOW_RETRY_INTERVAL,
                // Accepted, so hold off until the assignment that confirms it arrives.
                (None, _) => CONFIRMATION_TIME,
            };
            pauses.insert(change, &assignment, pause);
        }
    }
}

/// Persists the void grants if any change requires that. On failure those changes must not be sent, so they
/// are removed from `changes` and returned.
async fn save(
    attachments: &Attachments,
    saved: &mut VoidGrants,
    changes: &mut Vec<GrantChange>,
) -> Vec<GrantChange> {
    let grants = attachments.table().grants().clone();
    let needs_saving = |change: &GrantChange| grants.needs_saving(change);
    if !changes.iter().any(needs_saving) {
        return Vec::new();
    }

    let void = grants.void().clone();
    if void != *saved
        && let Err(error) = attachments.records.save_void_grants(&void).await
    {
        if is_new_failure(&attachments.network.config.node.data_dir, &error) {
            tracing::warn!(%error, "cannot release addresses until the data directory is writable");
        }
        let (unsaved, others) = std::mem::take(changes).into_iter().partition(needs_saving);
        *changes = others;
        return unsaved;
    }

    *saved = void;
    Vec::new()
}

/// The most urgent request, and the changes that it contains.
///
/// Stopped workloads go first, because a new one may need their names or addresses. Spares go last, since no
/// caller is waiting for them.
fn next_request(changes: Vec<GrantChange>) -> Option<(Request, Vec<GrantChange>)> {
    let highest = changes.iter().map(urgency).max()?;
    let sent: Vec<GrantChange> = changes
        .into_iter()
        .filter(|change| urgency(change) == highest)
        .take(AttachRequest::MAX_PER_OPERATION)
        .collect();

    let mut detach = Vec::new();
    let mut attach = Vec::new();
    let mut dormant = Vec::new();
    let mut spares = Vec::new();
    for change in sent.iter().cloned() {
        match change {
            GrantChange::Release(id) => detach.push(id),
            GrantChange::Attach(request) => attach.push(*request),
            GrantChange::Keep(id) => dormant.push(id),
            GrantChange::Spares(network, count) => {
                spares.extend((0..count).map(|_| (TaskId::from_random(clock::random()), network)));
            }
        }
    }

    // Changes of equal urgency always belong to the same kind of request.
    let request = if detach.is_empty() && attach.is_empty() {
        Request::Reserve { dormant, spares }
    } else {
        Request::UpdateAttachments { detach, attach }
    };
    Some((request, sent))
}

const fn urgency(change: &GrantChange) -> u8 {
    match change {
        GrantChange::Keep(_) => 2,
        GrantChange::Release(_) | GrantChange::Attach(_) => 1,
        GrantChange::Spares(..) => 0,
    }
}

/// Passes a rejection to the waiting caller, and returns the delay before the next attempt.
fn handle_refusal(attachments: &Attachments, id: TaskId, error: RequestError) -> Duration {
    let Some(entry) = attachments.table().get(id).cloned() else {
        return Duration::ZERO;
    };
    let before = attachments.state(&entry);
    attachments.apply(|table| table.set_refusal(&entry, error.clone()));
    if !before.is_connected() {
        return RETRY_INTERVAL;
    }

    // The attachment is already running, so no caller is waiting and the log is the only place to report the
    // rejection.
    if before.refusal.as_ref() != Some(&error) {
        tracing::warn!(
            attachment = entry.options.name,
            error = wording().message(&error),
            "the managers rejected a running attachment"
        );
    }
    if error.kind == RequestErrorKind::Unavailable {
        SLOW_RETRY_INTERVAL
    } else {
        LOST_RETRY_INTERVAL
    }
}

impl Pauses {
    fn insert(&mut self, change: GrantChange, assignment: &Assignment, duration: Duration) {
        let pause = Pause {
            version: version(&change, assignment),
            change,
            end: clock::instant() + duration,
        };
        self.0.insert(subject(&pause.change), pause);
    }

    fn contains(&self, change: &GrantChange, assignment: &Assignment) -> bool {
        let pause = self.0.get(&subject(change));
        pause.is_some_and(|pause| {
            pause.change == *change && pause.version == version(change, assignment)
        })
    }

    fn expire(&mut self) {
        let now = clock::instant();
        self.0.retain(|_, pause| pause.end > now);
    }

    fn first_end(&self) -> Option<Instant> {
        self.0.values().map(|pause| pause.end).min()
    }
}

fn subject(change: &GrantChange) -> Id {
    match change {
        GrantChange::Release(id) | GrantChange::Keep(id) => (*id).into(),
        GrantChange::Attach(request) => request.id.into(),
        GrantChange::Spares(network, _) => (*network).into(),
    }
}

/// Returns the version of the grant that a change applies to. Spares use the node's newest grant.
fn version(change: &GrantChange, assignment: &Assignment) -> Option<u64> {
    let grant = match change {
        GrantChange::Release(id) | GrantChange::Keep(id) => assignment.attachment(*id),
        GrantChange::Attach(request) => assignment.attachment(request.id),
        GrantChange::Spares(..) => assignment
            .own_attachments()
            .max_by_key(|attachment| attachment.meta.version),
    };
    grant.map(|grant| grant.meta.version)
}

const CONFIRMATION_TIME: Duration = Duration::from_secs(1);
/// Retry delay after a failed request, or while an address is quarantined.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Retry delay for changes that no caller is waiting for.
const SLOW_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Retry delay for a running attachment that the managers reject. It is long because each attempt is a Raft entry.
const LOST_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Dormant grants expire even if nothing else happens.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
