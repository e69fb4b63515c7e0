//! Compares the desired with the observed state and plans the next steps.
//!
//! ```text
//!   for each service that may need steps (plan_cache): restart ▶ replicated | global ▶ update ▶ start ▶ reap
//!   for their unassigned tasks:                      schedule (nodes; addresses, if none were free)
//!   for all keys:                                    rotate
//! ```
//!
//! The leader proposes the result of [`plan`] and calls it again after it was applied, until it is
//! empty. Then the leader waits for a change or for [`next_deadline`].

mod builder;
mod dirty;
mod global;
mod reap;
mod replicated;
mod restart;
mod rotate;
mod schedule;
mod service_tasks;
mod start;
mod update;

pub use crate::constraint::{Constraint, ConstraintError, parse_constraint};
pub(crate) use dirty::is_dirty;

use std::collections::BTreeSet;

use crate::state::loads;
use crate::{PlanStep, State, TaskId, Timestamp};
use builder::PlanBuilder;
use service_tasks::ServiceWithTasks;

/// The next steps towards the desired state; empty if there is nothing to do now.
///
/// `now` is the time by the leader's clock. `ids` generates random ids for new tasks. When the plan
/// is applied, steps that the state does not allow any more are skipped. Services without steps are
/// not examined again before something changes that concerns them.
pub fn plan(state: &State, now: Timestamp, ids: &mut impl FnMut() -> TaskId) -> Vec<PlanStep> {
    let time = state.time_at(now);
    let mut cache = state.plan_cache.lock();
    cache.refresh(state, time);
    let mut plan = PlanBuilder::new(state, cache.loads.at(time, state.history_limit()), ids);
    let (mut unassigned, mut settled, mut waiting) = (Vec::new(), Vec::new(), BTreeSet::new());
    for id in &cache.pending {
        let before = plan.len();
        let service_tasks = ServiceWithTasks::of(state, *id);
        match &service_tasks {
            Some(service_tasks) => plan_service(&mut plan, service_tasks),
            None => reap::plan_without_service(&mut plan, *id),
        }
        let tasks = service_tasks.iter().flat_map(ServiceWithTasks::tasks);
        let before_service = unassigned.len();
        unassigned.extend(tasks.filter(|task| task.is_unassigned()));
        if unassigned.len() > before_service {
            waiting.insert(*id);
        }
        if plan.len() == before && !state.service(*id).is_some_and(update::is_in_progress) {
            let deadline = service_tasks
                .and_then(|service_tasks| service_deadline(state, &service_tasks, time));
            settled.push((*id, deadline));
        }
    }
    reap::plan_orphans(&mut plan);
    schedule::plan(&mut plan, unassigned);
    rotate::plan(&mut plan);
    // If an assignment is skipped, its node still has space for the tasks that wait.
    let has_assignments = plan.has_assignments();
    settled.retain(|(id, _)| {
        !(plan.with_scheduler_steps.contains(id) || has_assignments && waiting.contains(id))
    });
    for (id, deadline) in settled {
        cache.settle(id, deadline);
    }
    plan.finish()
}

/// The next time, by the leader's clock, at which [`plan`] can return steps although the state has
/// not changed. `None`: only after a change.
pub fn next_deadline(state: &State, now: Timestamp) -> Option<Timestamp> {
    let time = state.time_at(now);
    let mut cache = state.plan_cache.lock();
    cache.refresh(state, time);
    let mut deadlines: Vec<Timestamp> = cache.next_due().into_iter().collect();
    let pending = cache
        .pending
        .iter()
        .filter_map(|id| ServiceWithTasks::of(state, *id));
    deadlines
        .extend(pending.filter_map(|service_tasks| service_deadline(state, &service_tasks, time)));
    reap::deadlines(state, &mut deadlines);
    rotate::deadlines(state, &mut deadlines);
    let next = deadlines
        .into_iter()
        .filter(|deadline| *deadline > time)
        .min()?;
    Some(now.plus(next.since(time)))
}

fn plan_service(plan: &mut PlanBuilder<'_>, service_tasks: &ServiceWithTasks<'_>) {
    restart::plan(plan, service_tasks);
    replicated::plan(plan, service_tasks);
    global::plan(plan, service_tasks);
    update::plan(plan, service_tasks);
    start::plan(plan, service_tasks);
    reap::plan(plan, service_tasks);
}

/// The next time at which a service can need steps although nothing has changed.
fn service_deadline(
    state: &State,
    service_tasks: &ServiceWithTasks<'_>,
    time: Timestamp,
) -> Option<Timestamp> {
    let mut deadlines = Vec::new();
    restart::deadlines(service_tasks, &mut deadlines);
    start::deadlines(service_tasks, &mut deadlines);
    update::deadlines(state, service_tasks, time, &mut deadlines);
    schedule::deadlines(state, service_tasks, time, &mut deadlines);
    deadlines
        .into_iter()
        .filter(|deadline| *deadline > time)
        .min()
}
