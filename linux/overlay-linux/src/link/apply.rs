use std::collections::BTreeSet;
use std::time::Duration;
use std::{fmt, thread};

use super::desired::Desired;
use super::error::LinkError;
use super::handle::Netlink;
use super::op::{Change, Op};
use super::ownership::Ownership;
use super::plan::{plan, plan_update};
use super::steps::Steps;

/// The outcome of applying a plan.
#[derive(Debug, Default)]
pub struct Report {
    /// The successful steps in order.
    pub done: Vec<Op>,
    /// The failed steps.
    pub failed: Vec<(Op, LinkError)>,
    /// The steps that were not tried, because a link that they need could not be created.
    pub skipped: Vec<Op>,
}

impl Report {
    /// Whether no step failed and none was skipped.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        self.failed.is_empty() && self.skipped.is_empty()
    }

    /// Whether there were no steps.
    #[must_use]
    pub fn is_noop(&self) -> bool {
        self.is_ok() && self.done.is_empty()
    }

    fn log_changes(&self) {
        #[cfg(feature = "tracing")]
        for op in &self.done {
            tracing::debug!(%op, "links changed");
        }
    }
}

/// One step per line, the failed ones first.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (_, error) in &self.failed {
            writeln!(f, "failed: {error}")?;
        }
        for op in &self.skipped {
            writeln!(f, "skipped: {op}")?;
        }
        for op in &self.done {
            writeln!(f, "done: {op}")?;
        }
        Ok(())
    }
}

impl Netlink {
    /// Brings the namespace to the desired state by observing it, planning the changes and applying
    /// them.
    ///
    /// # Errors
    ///
    /// Fails only if [`observe`](Self::observe) does. Steps that fail are listed in the report.
    pub fn reconcile(&self, ownership: &Ownership, desired: &Desired) -> Result<Report, LinkError> {
        // Clean up after a crash in the middle of a deletion. An error can be ignored here, because
        // it resurfaces in any step that needs one of those names.
        let _ = self.finish_deletions(ownership.group());

        // The kernel creates an address's local routes only along with the address, so delete it and
        // let the plan add it again.
        let (mut observed, suspects) = self.observe_with_unrouted(ownership, desired)?;
        if !suspects.is_empty() {
            let deletions = self.confirm_unrouted(ownership, desired, suspects)?;
            self.apply(&deletions).log_changes();
            observed = self.observe(ownership, desired)?;
        }

        let mut report = self.apply(&plan(ownership, &observed, desired));
        if report.done.iter().any(may_delete_more) {
            let observed = self.observe(ownership, desired)?;
            let mut repairs = self.apply(&plan(ownership, &observed, desired));
            report.done.append(&mut repairs.done);
            report = Report {
                done: report.done,
                ..repairs
            };
        }
        report.log_changes();
        Ok(report)
    }

    /// Keeps the deletions of addresses whose routes stay missing. A dump can miss a route while others
    /// change, and a new IPv6 address gets its route from a kernel work queue, which lags on a busy host.
    fn confirm_unrouted(
        &self,
        ownership: &Ownership,
        desired: &Desired,
        mut suspects: Vec<Op>,
    ) -> Result<Vec<Op>, LinkError> {
        let is_ipv6 = |op: &Op| matches!(op.change, Change::DeleteAddress { address, .. } if address.addr().is_ipv6());

        for pause in UNROUTED_PAUSES_MS {
            thread::sleep(Duration::from_millis(pause));
            let (_, unrouted) = self.observe_with_unrouted(ownership, desired)?;
            suspects.retain(|suspect| unrouted.contains(suspect));
            if !suspects.iter().any(is_ipv6) {
                break;
            }
        }
        Ok(suspects)
    }

    /// Applies the difference between `from`, which must have been applied successfully, and `to`.
    /// This is cheaper than reconciling because nothing is read back, but it does not repair
    /// outside changes. Both states may leave out what they have in common, except for the links whose
    /// entries or ports differ, and the links of a namespace in which others are deleted.
    ///
    /// Returns `None` without changing anything if a link present in both states differs in more
    /// than its veth peer's addresses. In that case, or if a step fails, fall back to
    /// [`reconcile`](Self::reconcile).
    #[must_use = "the report has the failed steps"]
    pub fn update(&self, ownership: &Ownership, from: &Desired, to: &Desired) -> Option<Report> {
        let report = self.apply(&plan_update(ownership, from, to)?);
        self.close_left(from, to);
        report.log_changes();
        Some(report)
    }

    /// Applies the steps in order. A failure only skips the steps that depend on it. Consecutive
    /// link deletions are batched.
    #[must_use = "the report has the failed steps"]
    pub fn apply(&self, ops: &[Op]) -> Report {
        let mut report = Report::default();
        let mut missing = BTreeSet::new();

        // The kernel waits for an RCU grace period on every link deletion, so deleting links together is much faster.
        // If that fails, go one by one to find out which step is at fault.
        for run in ops.chunk_by(|one, next| deletes_link(one) == deletes_link(next)) {
            if run.iter().all(deletes_link) && self.delete_together(run) {
                report.done.extend_from_slice(run);
            } else {
                self.apply_each(run, &mut missing, &mut report);
            }
        }

        report
    }

    /// Applies steps one at a time, recording in `missing` the links that could not be created.
    fn apply_each(&self, ops: &[Op], missing: &mut BTreeSet<LinkKey>, report: &mut Report) {
        let mut steps = Steps::new(self);

        for op in ops {
            // Skip what needs a link that could not be created. A link of that name may exist, but
            // then it belongs to another program and must not be changed.
            let uses_missing_link = !missing.is_empty()
                && op
                    .used_links()
                    .any(|name| missing.contains(&(namespace_key(op), name.to_owned())));
            if uses_missing_link {
                missing.extend(created_links(op));
                report.skipped.push(op.clone());
                continue;
            }

            let result = match &op.netns {
                None => steps.apply(op),
                Some(netns) => match self.other(netns) {
                    Ok(other) => {
                        // Invalidate the cache ourselves, because not every change produces a
                        // notification.
                        self.forget_namespace(netns);
                        self.start_watching(netns);
                        Steps::new(&other).apply(op)
                    }
                    Err(error) => Err(LinkError::new(op.to_string(), None, error)),
                },
            };
            match result {
                Ok(()) => report.done.push(op.clone()),
                Err(error) => {
                    missing.extend(created_links(op));
                    report.failed.push((op.clone(), error));
                }
            }
        }
    }
}

/// Whether the kernel may delete objects that the step does not name. An address takes routes and neighbours with
/// it, a new MAC address flushes the neighbours, and the deletion of a rule also fits one with more selectors.
const fn may_delete_more(op: &Op) -> bool {
    matches!(
        op.change,
        Change::DeleteAddress { .. } | Change::SetMac { .. } | Change::DeleteRule { .. }
    )
}

const fn deletes_link(op: &Op) -> bool {
    matches!(op.change, Change::DeleteLink { .. })
}

/// A link, by the inode of its namespace and its name. `None` is the namespace of the [`Netlink`].
type LinkKey = (Option<u64>, String);

fn namespace_key(op: &Op) -> Option<u64> {
    op.netns.as_ref().map(|netns| netns.inode())
}

/// The links that a step creates.
fn created_links(op: &Op) -> Vec<LinkKey> {
    let Change::CreateLink { name, link, .. } = &op.change else {
        return Vec::new();
    };

    let mut created = vec![(namespace_key(op), name.to_string())];
    if let Some(inner) = link.in_other_namespace() {
        created.push((Some(inner.netns.inode()), inner.name.to_string()));
    }
    created
}

/// The pauses before each further look at an address without its routes.
const UNROUTED_PAUSES_MS: [u64; 5] = [0, 10, 40, 200, 750];
