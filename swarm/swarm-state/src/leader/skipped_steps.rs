//! Delays the retry of plan steps that had no effect. Otherwise, a disagreement between
//! `reconcile::plan` and [`State::apply`] would flood the log.

use std::collections::BTreeMap;
use std::mem;
use std::time::{Duration, Instant};

use crate::{PlanStep, ReplyValue, State, TaskId, Timestamp};

#[derive(Debug, Default)]
pub(super) struct SkippedSteps {
    /// The plan that was proposed and not yet applied.
    proposed: Vec<PlanStep>,
    /// The last plan, if some of its steps were skipped.
    partly_skipped: Vec<PlanStep>,
    /// When each skipped step may be proposed again.
    delayed: BTreeMap<String, Instant>,
}

impl SkippedSteps {
    /// Handles the result of a proposal.
    pub(super) fn applied(&mut self, value: &ReplyValue) {
        let plan = mem::take(&mut self.proposed);
        if matches!(value, ReplyValue::SkippedCount(1..)) {
            self.partly_skipped = plan;
        }
    }

    /// Filters recently skipped steps out of a plan.
    pub(super) fn hold_back(
        &mut self,
        now: Instant,
        state: &State,
        mut plan: Vec<PlanStep>,
    ) -> Vec<PlanStep> {
        self.delayed.retain(|_, end| *end > now);

        // The reply does not say which steps were skipped. Delaying them all is fine, because those
        // that took effect won't be planned again anyway.
        for step in mem::take(&mut self.partly_skipped) {
            let was_created =
                matches!(&step, PlanStep::Create(create) if state.task(create.task).is_some());
            if !was_created {
                self.delayed.insert(key(&step), now + RETRY_DELAY);
            }
        }

        if !self.delayed.is_empty() {
            plan.retain(|step| !self.delayed.contains_key(&key(step)));
        }

        self.proposed.clone_from(&plan);
        plan
    }
}

/// Identifies a step across plans by blanking the values that each plan generates anew.
fn key(step: &PlanStep) -> String {
    let mut step = step.clone();
    if let PlanStep::Create(create) = &mut step {
        create.task = TaskId::from_random([0; 16]);
        create.base_index = 0;
        create.not_before = Timestamp::default();
    }
    serde_json::to_string(&step).unwrap_or_default()
}

/// Time until a skipped step is proposed again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
