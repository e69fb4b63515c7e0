//! The outcome of a pass of the data plane.

use std::{collections::BTreeSet, error::Error, fmt, io};

use nix::errno::Errno;
use overlay_lb::swarm::PortKey;
use swarm_state::{NetworkId, TaskId, object::Task};

/// A part of the desired networking state that the node could not establish. It tries again every
/// few seconds.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct DataPlaneFailure {
    /// What is affected.
    pub object: FailedObject,
    /// The failed operation and the kernel's error.
    pub reason: String,
    /// Whether the kernel refused the operation because the process has no privilege for it.
    pub permission_denied: bool,
}

/// What a [`DataPlaneFailure`] affects.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum FailedObject {
    /// The whole node: published ports and traffic to other networks.
    Node,
    /// Something that another program controls: a port that it uses, or its firewall rules.
    OtherProgram,
    /// A network, on this node.
    Network(NetworkId),
    /// A task's interfaces or virtual IPs.
    Task(TaskId),
}

impl DataPlaneFailure {
    pub(crate) fn new(
        object: FailedObject,
        reason: impl Into<Box<dyn Error + Send + Sync>>,
    ) -> Self {
        let reason = reason.into();
        Self {
            object,
            reason: reason.to_string(),
            permission_denied: is_permission_denied(&*reason),
        }
    }

    pub(crate) fn of_node(reason: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::new(FailedObject::Node, reason)
    }

    pub(crate) fn of_others(reason: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::new(FailedObject::OtherProgram, reason)
    }
}

impl fmt::Display for DataPlaneFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.object {
            FailedObject::Node | FailedObject::OtherProgram => {}
            FailedObject::Network(id) => write!(f, "network {id}: ")?,
            FailedObject::Task(id) => write!(f, "task {id}: ")?,
        }
        f.write_str(&self.reason)
    }
}

/// Whether the error or one of its sources is `EPERM` or `EACCES`.
fn is_permission_denied(error: &(dyn Error + 'static)) -> bool {
    let errno = error
        .downcast_ref::<Errno>()
        .map(|errno| io::Error::from(*errno).kind());
    let kind = errno.or_else(|| error.downcast_ref::<io::Error>().map(io::Error::kind));
    kind == Some(io::ErrorKind::PermissionDenied)
        || error.source().is_some_and(is_permission_denied)
}

/// Outcome of one pass.
#[derive(Clone, Debug, Default)]
pub(crate) struct SyncReport {
    /// Number of changes.
    pub(crate) steps: usize,
    /// What differs from the desired state after the pass.
    pub(crate) failures: Vec<DataPlaneFailure>,
    /// Whether the pass has ended before it created the links.
    pub(crate) is_aborted: bool,
    /// Published ports that other programs use.
    pub(crate) ports_in_use: BTreeSet<PortKey>,
}

impl SyncReport {
    /// Whether the kernel has everything that the node controls.
    pub(crate) fn is_complete(&self) -> bool {
        self.failures
            .iter()
            .all(|failure| failure.object == FailedObject::OtherProgram)
    }

    /// Whether a failure affects the whole node, not only one task or network.
    pub(crate) fn has_node_failure(&self) -> bool {
        self.failures
            .iter()
            .any(|failure| failure.object == FailedObject::Node)
    }

    /// The first failure that affects this task, if only its published ports or its traffic to
    /// other networks.
    pub(crate) fn failure_affecting(&self, task: &Task) -> Option<&DataPlaneFailure> {
        self.interface_failure(task).or_else(|| {
            self.failures
                .iter()
                .find(|it| it.object == FailedObject::Node)
        })
    }

    /// The first failure because of which the task may lack an interface or a virtual IP.
    pub(crate) fn interface_failure(&self, task: &Task) -> Option<&DataPlaneFailure> {
        self.failures.iter().find(|failure| match failure.object {
            FailedObject::Task(id) => id == task.id,
            FailedObject::Network(network) => task.attachment(network).is_some(),
            FailedObject::Node => self.is_aborted,
            FailedObject::OtherProgram => false,
        })
    }
}

#[cfg(test)]
mod tests {
    use overlay_linux::{link::LinkError, nft::NftError};

    use super::*;

    #[test]
    fn missing_privileges_are_recognised_by_the_type_of_the_error() {
        let [denied, unsupported] =
            [Errno::EPERM, Errno::EOPNOTSUPP].map(|errno| LinkError::Rejected {
                operation: "add".into(),
                errno,
                reason: String::new(),
            });
        assert!(DataPlaneFailure::of_node(denied).permission_denied);
        assert!(!DataPlaneFailure::of_node(unsupported).permission_denied);
        let sysctl = NftError::Io {
            operation: "open".into(),
            source: Errno::EACCES.into(),
        };
        assert!(DataPlaneFailure::of_node(sysctl).permission_denied);
        assert!(!DataPlaneFailure::of_node("Operation not permitted").permission_denied);
    }
}
