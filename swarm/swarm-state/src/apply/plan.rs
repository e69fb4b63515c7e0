//! Applies plans. Each step is validated on its own, and skipped if it has become outdated.

use crate::object::{KeyBytes, UpdateStatus};
use crate::{Change, ObjectKind, PlanStep, ReplyValue, ServiceId, State};

impl State {
    pub(super) fn apply_plan<'c>(
        &mut self,
        changes: &mut Vec<Change>,
        steps: &[PlanStep],
        mut random: impl Iterator<Item = &'c KeyBytes>,
    ) -> ReplyValue {
        let mut skipped = 0;
        for step in steps {
            if !self.apply_step(changes, step, &mut random) {
                skipped += 1;
            }
        }

        self.last_plan = self.index;
        ReplyValue::SkippedCount(skipped)
    }

    /// Returns false if the step is skipped.
    fn apply_step<'c>(
        &mut self,
        changes: &mut Vec<Change>,
        step: &PlanStep,
        random: &mut impl Iterator<Item = &'c KeyBytes>,
    ) -> bool {
        match step {
            PlanStep::Create(create) => {
                // If another plan has been applied since this one was made, it may already have created these tasks.
                let is_outdated = create.base_index < self.last_plan;
                !is_outdated && self.create_task(changes, create)
            }
            PlanStep::Allocate { task } => self.allocate_task(changes, *task),
            PlanStep::Assign { task, node } => self.assign_task(changes, *task, *node),
            PlanStep::SetDesired { task, state } => self.set_desired(changes, *task, *state),
            PlanStep::SetStatus {
                task,
                state: None,
                message,
                err,
            } => self.set_pending_reason(changes, *task, message, err),
            PlanStep::SetStatus {
                task,
                state: Some(state),
                message,
                err,
            } => self.end_unreported_task(changes, *task, *state, message, err),
            PlanStep::Remove { task } => self.remove_task(changes, *task),
            PlanStep::SetUpdateStatus {
                service,
                spec_version,
                status,
            } => self.set_update_status(changes, *service, *spec_version, status.as_ref()),
            PlanStep::Rollback {
                service,
                spec_version,
                message,
            } => self.roll_back(changes, *service, *spec_version, message),
            PlanStep::StepNetworkKeys { network, since } => {
                self.step_network_keys(changes, *network, *since, random.next())
            }
            PlanStep::StepGossipKeys { since } => self.step_gossip_keys(*since, random.next()),
        }
    }

    pub(super) fn set_update_status(
        &mut self,
        changes: &mut Vec<Change>,
        id: ServiceId,
        spec_version: u64,
        status: Option<&UpdateStatus>,
    ) -> bool {
        let Some(service) = self.services.get_mut(&id) else {
            return false;
        };
        if service.spec_version != spec_version || service.update_status.as_ref() == status {
            return false;
        }

        let before = state_name(service.update_status.as_ref());
        let mut change = Change::updated(ObjectKind::Service, id, &service.spec.name);
        change.add_detail("updatestate", before, state_name(status));
        changes.push(change);

        service.update_status = status.cloned();
        service.meta.update(self.index, self.now, self.leader_clock);
        true
    }
}

fn state_name(status: Option<&UpdateStatus>) -> &'static str {
    status.map_or("", |status| status.state.as_str())
}
