//! Closes and opens existing networks.

use super::{invalid_argument, not_found};
use crate::spec::{PolicyDefault, ServiceSpec};
use crate::table::Key;
use crate::{Change, NetworkId, ObjectKind, ReplyValue, RequestError, State};

impl State {
    pub(super) fn set_policy_default(
        &mut self,
        changes: &mut Vec<Change>,
        id: NetworkId,
        default: PolicyDefault,
    ) -> Result<ReplyValue, RequestError> {
        let network = self
            .network(id)
            .ok_or_else(|| not_found(ObjectKind::Network, id))?;
        if network.is_ingress() {
            return Err(invalid_argument(
                "the ingress network has no default policy; limit published ports with publish-from",
            ));
        }
        let former = if PolicyDefault::is_closed(&network.spec.labels) {
            PolicyDefault::Closed
        } else {
            PolicyDefault::Open
        };
        if former == default {
            return Ok(ReplyValue::Done);
        }

        let mut change = Change::updated(ObjectKind::Network, id, &network.spec.name);
        change.add_detail(PolicyDefault::LABEL, former.as_str(), default.as_str());
        changes.push(change);

        let mut warnings = Vec::new();
        if default == PolicyDefault::Closed
            && network.spec.labels.contains_key(ServiceSpec::STACK_LABEL)
        {
            warnings.push(STACK_FILE_ADVICE.to_owned());
        }

        let members: Vec<_> = self
            .services
            .find(&Key::Network(id))
            .map(|service| (service.id, self.policy_summary(service.id)))
            .collect();
        self.networks.update(&id, |network| {
            network
                .spec
                .labels
                .insert(PolicyDefault::LABEL.to_owned(), default.to_string());
            network.meta.update(self.index, self.now, self.leader_clock);
        });

        let ids: Vec<_> = members.iter().map(|(id, _)| *id).collect();
        let mut affected = Vec::new();
        for (id, before) in members {
            let after = self.policy_summary(id);
            warnings.extend(self.audit_warning(id));

            // `get_mut` marks the service as changed, so that its assignments are rebuilt.
            if let Some(service) = self.services.get_mut(&id)
                && before != after
            {
                let mut change = Change::updated(ObjectKind::Service, id, &service.spec.name);
                change.add_policy(before, after);
                changes.push(change);
                if !service.spec.access().is_audit {
                    affected.push(service.spec.name.clone());
                }
            }
        }

        if !affected.is_empty() {
            affected.sort();
            let names = affected.join(", ");
            warnings.push(format!(
                "these services have no allow-from, and are now {default} to all others: {names}"
            ));
        }
        if warnings.is_empty() {
            return Ok(ReplyValue::Done);
        }
        Ok(self.with_bypass_warnings(Some(warnings.join("; ")), &ids))
    }
}

const STACK_FILE_ADVICE: &str = "give the network the label policy-default=closed in its stack file too, or it will be open when it is next created";
