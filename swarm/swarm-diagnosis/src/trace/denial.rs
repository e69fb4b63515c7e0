//! A policy that does not allow a connection, and the command that would change that.

use overlay_dataplane::{AccessPolicy, AccessRule};
use overlay_linux::shell;
use swarm_state::object::{Network, Service};

use super::{Remedy, Step, StepKind};
use crate::wording::{Command, wording};

/// A service or a single attachment, with the policy that applies to it.
pub(super) struct Owner<'a> {
    pub(super) name: &'a str,
    pub(super) service: Option<&'a Service>,
    pub(super) policy: AccessPolicy,
    /// The network whose default stands in for a missing `allow-from`.
    pub(super) closed_by: Option<&'a Network>,
}

impl Owner<'_> {
    pub(super) fn limited_to(mut self, part: fn(&AccessPolicy) -> AccessPolicy) -> Self {
        self.policy = part(&self.policy);
        self
    }
}

/// An allow list that denies a connection.
#[derive(Clone, Debug)]
pub(crate) struct Denial {
    owner: String,
    is_service: bool,
    is_in_stack: bool,
    key: &'static str,
    /// The label's value. `None` if the port is closed by `publish-from` rather than by this label.
    label: Option<String>,
    /// The name of the closed network, if its default denies the connection.
    closed_by: Option<String>,
    /// Who or what is not allowed.
    subject: String,
    /// The entry that would allow it; `None` if no entry can.
    entry: Option<String>,
    pub(super) is_audit: bool,
}

impl Denial {
    pub(super) fn new(
        owner: &Owner<'_>,
        rule: AccessRule,
        subject: String,
        entry: Option<String>,
    ) -> Self {
        let policy = &owner.policy;
        let has_audit_label = owner
            .service
            .is_some_and(|service| service.spec.labels.contains_key(rule.audit_label()));
        let key = if policy.is_audit && has_audit_label {
            rule.audit_label()
        } else {
            rule.label()
        };

        let label = match (owner.service, rule) {
            (Some(service), _) => service.spec.labels.get(key).cloned(),
            (None, AccessRule::AllowFrom) => policy.allow_from.as_ref().map(ToString::to_string),
            (None, AccessRule::AllowTo) => policy.allow_to.as_ref().map(ToString::to_string),
            (None, AccessRule::PublishFrom) => {
                policy.publish_from.as_ref().map(ToString::to_string)
            }
        };

        Self {
            owner: owner.name.to_owned(),
            is_service: owner.service.is_some(),
            is_in_stack: owner
                .service
                .is_some_and(|service| service.spec.stack().is_some()),
            key,
            label,
            closed_by: owner
                .closed_by
                .filter(|_| key == AccessRule::AllowFrom.label())
                .map(|network| network.spec.name.clone()),
            subject,
            entry,
            is_audit: policy.is_audit,
        }
    }

    /// The step for a connection that was denied, or would have been.
    pub(super) fn step(&self, observed: &str) -> Step {
        let Self { owner, subject, .. } = self;
        let key = self.key;
        let setting = if self.is_service { "label" } else { "policy" };

        let configured = match (&self.closed_by, &self.label) {
            (Some(network), _) => format!(
                "{owner} is in the closed network {network}, and has no {key} that allows {subject}"
            ),
            (None, Some(label)) => {
                format!("{owner} has the {setting} {key}={label}, which does not allow {subject}")
            }
            (None, None) => {
                format!(
                    "{owner} has the {setting} publish-from, and no {key} that allows {subject}"
                )
            }
        };
        let step = Step::new(StepKind::Policy, &configured);

        if self.is_audit {
            return step
                .seen("it would be denied if this were not an audit")
                .skipped();
        }
        step.seen(observed).failed(self.remedy())
    }

    fn remedy(&self) -> Remedy {
        // A first `allow-from` would cut off all the other clients in the service's networks.
        if self.label.is_none() && self.closed_by.is_none() {
            return Remedy::advice(
                "Connect to the service's name instead of its published port, through a network that both are in",
            );
        }
        let Some(entry) = &self.entry else {
            return Remedy::advice(
                "Connect from a service that the policy lists, through a network that both are in",
            );
        };

        let value = match self.label.as_deref().map(str::trim) {
            None | Some("none") => entry.clone(),
            Some(label) => format!("{label}, {entry}"),
        };
        let setting = format!("{}={value}", self.key);
        let label = shell!("{setting}", setting);
        if !self.is_service {
            return Remedy::advice(format!(
                "If this connection should be allowed, attach {} again with {label}",
                self.owner
            ));
        }

        // The next deployment replaces a service's labels with those in its stack file.
        let advice = if self.is_in_stack {
            "If this connection should be allowed, change the label in the stack file. Until the next deployment"
        } else {
            "If this connection should be allowed"
        };

        let service = &self.owner;
        match wording().command(Command::AddLabel {
            service,
            label: &setting,
        }) {
            Some(command) => Remedy::command(advice, command),
            None => Remedy::advice(format!(
                "{advice}, give {service} the access policy {label}"
            )),
        }
    }
}
