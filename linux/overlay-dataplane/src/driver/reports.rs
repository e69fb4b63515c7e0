//! Publishes the outcome of each pass.

use std::{mem, sync::Arc};

use tokio::sync::watch;

use crate::{DataPlaneFailure, FailedObject, Report, model::topology::Topology};

/// Updates the published [`Report`] in place, because it lists every workload.
pub(super) struct Reports<'a> {
    sender: &'a watch::Sender<Arc<Report>>,
    /// The topology whose gateway addresses the published report has.
    reported: Option<Arc<Topology>>,
}

impl<'a> Reports<'a> {
    pub(super) const fn new(sender: &'a watch::Sender<Arc<Report>>) -> Self {
        Self {
            sender,
            reported: None,
        }
    }

    /// Completes a pass's report with the addresses in its topology, logs new failures, and notifies the
    /// subscribers if there is news.
    #[expect(clippy::disallowed_methods, reason = "the closure takes no lock")]
    pub(super) fn publish(
        &mut self,
        mut report: Report,
        topology: Option<Arc<Topology>>,
    ) -> Arc<Report> {
        let previous = Arc::clone(&self.sender.borrow());
        let has_same_findings = previous.has_same_findings(&report);
        if has_same_findings && previous.changes == report.changes && self.reported == topology {
            return previous;
        }
        log_changes(&previous, &report);

        // The report is copied only if someone else still holds it.
        drop(previous);
        let earlier = mem::replace(&mut self.reported, topology);
        self.sender.send_if_modified(|published| {
            let published = Arc::make_mut(published);
            report.gateway_addresses = mem::take(&mut published.gateway_addresses);
            *published = report;

            let has_new_addresses = self.reported.as_ref().is_some_and(|topology| {
                published.update_gateway_addresses(earlier.as_deref(), topology)
            });
            has_new_addresses || !has_same_findings
        });
        Arc::clone(&self.sender.borrow())
    }
}

fn log_changes(previous: &Report, report: &Report) {
    for failure in &report.failures {
        if !previous.failures.contains(failure) {
            log_failure(failure);
        }
    }
    if report.failures.is_empty() && !previous.failures.is_empty() {
        tracing::info!("data plane failures repaired");
    }
}

fn log_failure(failure: &DataPlaneFailure) {
    let error = &failure.reason;
    match &failure.object {
        FailedObject::Host | FailedObject::OtherProgram => {
            tracing::warn!(error = failure.to_string(), "data plane failure");
        }
        // Most of these last only until the next update.
        FailedObject::Description => tracing::info!(error, "the description contradicts itself"),
        FailedObject::Network(network) => tracing::warn!(%network, error, "data plane failure"),
        FailedObject::Workload(workload) | FailedObject::Policy(workload) => {
            tracing::warn!(%workload, error, "data plane failure")
        }
    }
}
