//! A problem that needs the operator's attention.

use std::fmt;

/// A problem with its remedy, as [`DataPlane::findings`](crate::DataPlane::findings) returns it.
///
/// A control plane that has checks of its own can use this type with its own enum of causes, and
/// convert the data plane's findings with [`map_cause`](Self::map_cause).
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Finding<C = Cause> {
    /// The kind of the problem.
    pub cause: C,
    /// Whether this is a problem or only a note.
    pub severity: Severity,
    /// Distinguishes findings of the same kind, for example by device name. Unlike the message, it is
    /// stable for as long as the problem lasts. Empty if there can be only one.
    pub object: String,
    /// What was observed and what follows from it, starting in lower case and without a final full stop. It
    /// only states a cause for which there is evidence.
    pub problem: String,
    /// What the operator can do or, if the cause is unknown, check. It has no final full stop.
    pub remedy: String,
}

/// How urgent a [`Finding`] is.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
pub enum Severity {
    /// Something does not work, or is about to fail.
    Problem,
    /// An intended change has left something to do. The cluster is still considered healthy.
    Note,
}

/// The kinds of problems that the data plane finds.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum Cause {
    /// No tunnel packets get through between two hosts. A firewall is only one possible reason.
    BlockedTunnel,
    /// The network between two hosts drops packets that their interfaces allow.
    SmallPathMtu,
    /// Some packets of the tunnel to another host are lost.
    LossyTunnel,
    /// The host's firewall drops traffic of the cluster, or has a rule for Docker's bridge that misses it.
    HostFirewall,
    /// The host's firewall closes published ports for local workloads, but not for those of other hosts.
    OpenMeshPorts,
    /// The firewall that the host loads at boot will not load, and the data plane cannot remove its tables from it.
    SavedFirewall,
    /// The host does not route the packets of a device.
    ForwardingDisabled,
    /// The conntrack table of the host or of a workload is full, or nearly.
    FullConntrack,
    /// The host's table of ARP or IPv6 neighbours overflows.
    FullNeighbourTable,
    /// The process has nearly reached its limit of file descriptors.
    TooManyOpenFiles,
    /// Another machine answers ARP or neighbour discovery for an address of the host.
    DuplicateAddress,
    /// A published port is limited to interfaces or addresses that the host does not have.
    UnknownInterface,
}

impl<C> Finding<C> {
    /// A finding with the severity [`Problem`](Severity::Problem) and no object.
    #[must_use]
    pub fn new(cause: C, problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            cause,
            severity: Severity::Problem,
            object: String::new(),
            problem: problem.into(),
            remedy: remedy.into(),
        }
    }

    /// Sets the [`object`](Self::object).
    #[must_use]
    pub fn about(mut self, object: impl Into<String>) -> Self {
        self.object = object.into();
        self
    }

    /// Lowers the severity to [`Note`](Severity::Note).
    #[must_use]
    pub fn into_note(mut self) -> Self {
        self.severity = Severity::Note;
        self
    }

    /// Converts the cause to another type.
    #[must_use]
    pub fn map_cause<D>(self, convert: impl FnOnce(C) -> D) -> Finding<D> {
        Finding {
            cause: convert(self.cause),
            severity: self.severity,
            object: self.object,
            problem: self.problem,
            remedy: self.remedy,
        }
    }
}

impl<C: Copy> Finding<C> {
    /// Identifies the finding for as long as it lasts. Use it to notice when one begins and ends.
    #[must_use]
    pub fn key(&self) -> (C, String) {
        (self.cause, self.object.clone())
    }
}

impl<C> fmt::Display for Finding<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}. {}", self.problem, self.remedy)
    }
}
