//! A policy that does not allow a connection, and the command that would change that.

use overlay_dataplane::AccessRule;
use swarm_state::object::Service;

use super::{Remedy, Step, StepKind, text::shell_word};

/// A list that does not allow a connection.
#[derive(Clone, Debug)]
pub(crate) struct Denial {
    service: String,
    rule: AccessRule,
    /// The value of the label; `None` if it is missing, and another one closes the port.
    label: Option<String>,
    /// Who or what is not allowed.
    subject: String,
    /// The entry that would allow it; `None` if no entry can.
    entry: Option<String>,
    pub(super) is_audit: bool,
}

impl Denial {
    pub(super) fn new(
        owner: &Service,
        rule: AccessRule,
        subject: String,
        entry: Option<String>,
    ) -> Self {
        Self {
            service: owner.spec.name.clone(),
            rule,
            label: owner.spec.labels.get(rule.label()).cloned(),
            subject,
            entry,
            is_audit: owner.spec.access().is_audit,
        }
    }

    /// The step for a connection that was denied, or would have been.
    pub(super) fn step(&self, observed: &str) -> Step {
        let Self {
            service, subject, ..
        } = self;
        let key = self.rule.label();

        let configured = match &self.label {
            Some(label) => {
                format!("{service} has the label {key}={label}, which does not allow {subject}")
            }
            None => {
                format!("{service} has the label publish-from, and no {key} that allows {subject}")
            }
        };
        let step = Step::new(StepKind::Policy, &configured);

        if self.is_audit {
            return step
                .seen("it would be denied without policy-mode=audit")
                .skipped();
        }
        step.seen(observed).failed(self.remedy())
    }

    fn remedy(&self) -> Remedy {
        // A first `allow-from` would cut off all the other clients in the service's networks.
        if self.label.is_none() {
            return Remedy::advice(
                "Connect to the service's name instead of its published port, through a network that both are in",
            );
        }
        let Some(entry) = &self.entry else {
            return Remedy::advice(
                "Connect from a service that the label names, through a network that both are in",
            );
        };

        let value = match self.label.as_deref().map(str::trim) {
            None | Some("none") => entry.clone(),
            Some(label) => format!("{label}, {entry}"),
        };
        let label = shell_word(&format!("{}={value}", self.rule.label()));
        let command = format!("docker service update --label-add {label} {}", self.service);
        Remedy::command("If this connection should be allowed", command)
    }
}
