//! Plans. Each step is checked separately, and skipped if the state does not allow it any more.

use super::change;
use crate::object::{KeyBytes, UpdateStatus};
use crate::{Change, ChangeEvent, ObjectKind, PlanStep, ReplyValue, ServiceId, State};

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

    fn apply_step<'c>(
        &mut self,
        changes: &mut Vec<Change>,
        step: &PlanStep,
        random: &mut impl Iterator<Item = &'c KeyBytes>,
    ) -> bool {
        match step {
            PlanStep::Create(create) => {
                create.base_index >= self.last_plan && self.create_task(changes, create)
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
            } => self.is_at(*service, *spec_version) && self.roll_back(changes, *service, message),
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
        let (index, now) = (self.index, self.now);
        let Some(service) = self.services.get_mut(&id) else {
            return false;
        };
        if service.spec_version != spec_version || service.update_status.as_ref() == status {
            return false;
        }
        let mut updated = change(
            ObjectKind::Service,
            id,
            &service.spec.name,
            ChangeEvent::Updated,
        );
        let before = service.update_status.as_ref();
        updated.details.push((
            "updatestate".to_owned(),
            state_name(before),
            state_name(status),
        ));
        service.update_status = status.cloned();
        service.meta.update(index, now);
        changes.push(updated);
        true
    }

    fn is_at(&self, service: ServiceId, spec_version: u64) -> bool {
        self.services
            .get(&service)
            .is_some_and(|service| service.spec_version == spec_version)
    }
}

fn state_name(status: Option<&UpdateStatus>) -> String {
    status.map_or("", |status| status.state.as_str()).to_owned()
}
