//! Tells the managers about attachments' host ports, policies and readiness. Most attachments have nothing to
//! report and so cost no extra Raft entry.

use std::{sync::Arc, time::Duration};

use swarm_state::{
    Assignment, AttachRequest, TaskId,
    object::{AttachmentReport, Readiness},
};
use tokio::time::{sleep, timeout};

use super::{
    entry::{Entry, EntryState},
    owner::Attachments,
};
use crate::rpc::session::Request;

/// Runs until the worker stops.
pub(super) async fn run(attachments: Arc<Attachments>) {
    let mut assignments = attachments.cluster.assignment.subscribe();
    let mut tables = attachments.subscribe();

    loop {
        let session = attachments.leader.session().await;
        tables.mark_unchanged();
        let assignment = assignments.latest();
        let reports = match &assignment {
            Some(assignment) => outdated(&attachments, assignment),
            None => Vec::new(),
        };

        if reports.is_empty() {
            tokio::select! {
                () = assignments.changed() => {}
                () = tables.changed() => {}
            }
            continue;
        }

        // Options skip the rate limit below, because `attach` waits for them and they are only reported once.
        let has_new_options = reports.iter().any(|(id, report)| {
            let grant = assignment
                .as_ref()
                .and_then(|assignment| assignment.attachment(*id));
            grant.is_some_and(|grant| !has_same_options(&grant.report, report))
        });

        // Ignore the result. If the reports were lost, the assignment will still differ in the next round.
        let _ = session.ask(Request::ReportAttachments(reports)).await;
        if has_new_options {
            let _ = timeout(REPORT_INTERVAL, assignments.changed()).await;
        } else {
            sleep(REPORT_INTERVAL).await;
        }
    }
}

/// Waits until the managers know about the attachment's host ports, which they could otherwise assign to a new
/// service, and about its `allow-from`, which new clients have to wait for.
pub(super) async fn wait_until_reported(attachments: &Attachments, entry: &Entry) {
    if !attachments.leader.has_session() {
        return;
    }

    let is_reported = |assignment: &Assignment| {
        let grant = assignment.attachment(entry.id);
        let wanted = report(entry, &attachments.state(entry));
        grant.is_none_or(|grant| has_same_options(&grant.report, &wanted))
    };
    let mut assignments = attachments.cluster.assignment.subscribe();
    assignments
        .wait_until(|assignment| assignment.as_deref().is_none_or(is_reported))
        .await;
}

/// Returns the reports that differ from the managers' copy.
fn outdated(attachments: &Attachments, assignment: &Assignment) -> Vec<(TaskId, AttachmentReport)> {
    let table = attachments.table();
    let reports = table.iter().filter_map(|(entry, state)| {
        let grant = assignment
            .attachment(entry.id)
            .filter(|grant| grant.is_active())?;
        let report = report(entry, state);
        (report != grant.report).then_some((entry.id, report))
    });
    reports.take(AttachRequest::MAX_PER_OPERATION).collect()
}

fn report(entry: &Entry, state: &EntryState) -> AttachmentReport {
    let status = state.status.as_ref();
    let is_ready = status.map_or(entry.options.is_ready_at_first(), |status| status.is_ready);

    let readiness = if !is_ready {
        Readiness::NotReady
    } else if state.is_held_back {
        Readiness::NotListening
    } else {
        Readiness::Ready
    };

    let ports = entry
        .current_options(state)
        .host_ports
        .iter()
        .map(|port| (port.protocol.into(), port.host_port));
    AttachmentReport {
        has_allow_from: entry.options.access.lists_services(),
        ..AttachmentReport::new(ports.collect(), readiness)
    }
}

/// Compares the parts of two reports that come from an attachment's options.
fn has_same_options(one: &AttachmentReport, other: &AttachmentReport) -> bool {
    one.host_ports == other.host_ports && one.has_allow_from == other.has_allow_from
}

/// Limits the log entries that a flapping member can cause.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
