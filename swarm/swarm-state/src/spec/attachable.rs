//! Services whose members are attachments.

use super::{ContainerSpec, Labels, PublishMode, ServiceMode, ServiceSpec, TaskSpec};

/// Why a service's [`ServiceSpec::ATTACHABLE_LABEL`] or its lack of an image is invalid.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub(crate) enum AttachableError {
    /// The label has an unknown value.
    #[error("label attachable: {value:?} is neither true nor false")]
    Value { value: String },
    /// Host ports are set per attachment, so the service cannot have any.
    #[error(
        "label attachable: the service cannot have ports with mode=host; give its attachments host ports instead"
    )]
    HostPorts,
    /// Only an attachable service can do without an image. The message matches Docker's.
    #[error("ContainerSpec: image reference must be provided")]
    NoImage,
    /// Tasks need an image.
    #[error(
        "the service has no image, so it cannot have tasks: its members are attachments; set an image to run tasks too"
    )]
    TasksWithoutImage,
}

impl ServiceSpec {
    /// With the value `true`, attachments of any node can join the service. The Docker CLI has no
    /// option for it: `docker service create --label attachable=true …`
    pub const ATTACHABLE_LABEL: &str = "attachable";

    /// A service whose only members are attachments: it has no image and no replicas. It still
    /// needs a network.
    pub fn without_tasks(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            labels: Labels::from([(Self::ATTACHABLE_LABEL.to_owned(), "true".to_owned())]),
            task_template: TaskSpec {
                container_spec: Some(ContainerSpec::default()),
                ..TaskSpec::default()
            },
            mode: ServiceMode::replicated(0),
            ..Self::default()
        }
    }

    /// Whether attachments can join the service.
    pub fn is_attachable(&self) -> bool {
        let label = self.labels.get(Self::ATTACHABLE_LABEL);
        label.is_some_and(|value| value == "true")
    }

    /// Whether the service can have tasks.
    pub fn has_image(&self) -> bool {
        !self.task_template.image().is_empty()
    }

    /// Checks that the service can have members: tasks, attachments or both.
    pub(crate) fn check_members(&self) -> Result<(), AttachableError> {
        if let Some(value) = self.labels.get(Self::ATTACHABLE_LABEL)
            && !["true", "false"].contains(&value.as_str())
        {
            let value = value.chars().take(64).collect();
            return Err(AttachableError::Value { value });
        }

        let ports = self.endpoint().ports;
        if self.is_attachable() && ports.iter().any(|port| port.mode() == PublishMode::Host) {
            return Err(AttachableError::HostPorts);
        }

        if self.has_image() {
            Ok(())
        } else if !self.is_attachable() {
            Err(AttachableError::NoImage)
        } else if self.replicas() != Some(0) {
            Err(AttachableError::TasksWithoutImage)
        } else {
            Ok(())
        }
    }
}
