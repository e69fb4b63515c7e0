//! Compares desired and observed state, and plans the steps that close the gap.
//!
//! ```text
//!   for each service that may need steps (plan_cache): restart ▶ relocate ▶ replicated | global ▶ update ▶ start ▶ reap
//!   for their unassigned tasks:                      schedule (nodes; addresses, if none were free)
//!   for all keys:                                    rotate
//! ```
//!
//! The leader proposes the result of [`plan`], and plans again once that has been applied. When the
//! plan is empty, it waits for the state to change or for [`next_deadline`].

mod builder;
mod dirty;
mod global;
mod outage;
mod pull_first;
mod reap;
mod redeploy;
mod relocate;
mod replicated;
mod restart;
mod rotate;
mod schedule;
mod service_tasks;
mod start;
mod start_again;
mod update;

pub use crate::constraint::{Constraint, ConstraintError, parse_constraint};
pub(crate) use dirty::is_dirty;
pub use redeploy::keep_migrated;
pub use start_again::start_again;

use std::time::Duration;

use crate::object::Service;
use crate::state::loads;
use crate::{PlanStep, ServiceId, State, TaskId, Timestamp};
use builder::PlanBuilder;
pub(crate) use outage::REPORT_TIMEOUT;
use service_tasks::ServiceWithTasks;

/// The next steps towards the desired state; empty if there is nothing to do now.
///
/// `now` is the leader's clock, and `ids` generates random ids for new tasks. Steps that are outdated
/// by the time the plan is applied are skipped. A service that needs no steps is not examined again
/// until something relevant to it changes.
pub fn plan(state: &State, now: Timestamp, ids: &mut impl FnMut() -> TaskId) -> Vec<PlanStep> {
    plan_with_tenure(state, now, Duration::MAX, ids)
}

/// Like [`plan`], for a leader that has only been in office for `tenure`. No node could report back before then.
pub(crate) fn plan_with_tenure(
    state: &State,
    now: Timestamp,
    tenure: Duration,
    ids: &mut impl FnMut() -> TaskId,
) -> Vec<PlanStep> {
    let time = state.time_at(now);
    let mut cache = state.plan_cache.lock();
    cache.refresh(state, time);
    let loads = cache.loads.at(time, state.history_limit());
    let mut plan = PlanBuilder::new(state, loads, tenure, ids);

    let mut unassigned = Vec::new();
    let mut idle_services = Vec::new();
    for &id in &cache.pending {
        let steps_before = plan.len();
        let unassigned_before = unassigned.len();
        let service_tasks = ServiceWithTasks::of(state, id);
        if let Some(service_tasks) = &service_tasks {
            plan_service(&mut plan, service_tasks);
            unassigned.extend(service_tasks.tasks().filter(|task| task.is_unassigned()));
        } else {
            reap::plan_without_service(&mut plan, id);
        }

        // An update also depends on the tasks of other services, so it is examined in every plan.
        let is_updating = state.service(id).is_some_and(Service::is_updating);
        if plan.len() == steps_before && !is_updating {
            idle_services.push(IdleService {
                id,
                has_unassigned_tasks: unassigned.len() > unassigned_before,
                deadline: service_tasks.and_then(|tasks| service_deadline(state, &tasks, time)),
            });
        }
    }

    // The tasks of all services compete for the nodes, so they are scheduled together.
    reap::plan_orphans(&mut plan);
    schedule::plan(&mut plan, unassigned);
    rotate::plan(&mut plan);

    // A task may be waiting only because this plan gives the last room on a node to another task. If
    // that step is skipped, the room stays free without any state change to tell us, so keep the
    // service pending.
    let has_assignments = plan.has_assignments();
    for service in idle_services {
        let may_get_node = has_assignments && service.has_unassigned_tasks;
        if !may_get_node && !plan.with_scheduler_steps.contains(&service.id) {
            cache.settle(service.id, service.deadline);
        }
    }

    plan.finish()
}

/// The next time on the leader's clock at which [`plan`] may have work even if the state does not
/// change, or `None` if there is no such time.
pub fn next_deadline(state: &State, now: Timestamp) -> Option<Timestamp> {
    let time = state.time_at(now);
    let mut cache = state.plan_cache.lock();
    cache.refresh(state, time);

    let mut deadlines: Vec<Timestamp> = cache.next_due().into_iter().collect();
    for &id in &cache.pending {
        if let Some(service_tasks) = ServiceWithTasks::of(state, id) {
            deadlines.extend(service_deadline(state, &service_tasks, time));
        }
    }
    reap::deadlines(state, &mut deadlines);
    rotate::deadlines(state, &mut deadlines);

    // Deadlines are on the state's clock, which can be ahead of the leader's, so convert the result back.
    let next = deadlines
        .into_iter()
        .filter(|deadline| *deadline > time)
        .min()?;
    Some(now.plus(next.since(time)))
}

/// A service for which a plan has no steps, except perhaps those of the scheduler.
struct IdleService {
    id: ServiceId,
    has_unassigned_tasks: bool,
    deadline: Option<Timestamp>,
}

fn plan_service(plan: &mut PlanBuilder<'_>, service_tasks: &ServiceWithTasks<'_>) {
    restart::plan(plan, service_tasks);
    relocate::plan(plan, service_tasks);
    replicated::plan(plan, service_tasks);
    global::plan(plan, service_tasks);
    update::plan(plan, service_tasks);
    start::plan(plan, service_tasks);
    reap::plan(plan, service_tasks);
}

/// The next time at which a service may need steps even if nothing changes.
fn service_deadline(
    state: &State,
    service_tasks: &ServiceWithTasks<'_>,
    time: Timestamp,
) -> Option<Timestamp> {
    let mut deadlines = Vec::new();
    restart::deadlines(service_tasks, &mut deadlines);
    outage::deadlines(state, service_tasks, &mut deadlines);
    relocate::deadlines(service_tasks, &mut deadlines);
    start::deadlines(service_tasks, &mut deadlines);
    update::deadlines(state, service_tasks, time, &mut deadlines);
    schedule::deadlines(state, service_tasks, time, &mut deadlines);

    deadlines
        .into_iter()
        .filter(|deadline| *deadline > time)
        .min()
}
