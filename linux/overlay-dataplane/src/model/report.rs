//! The outcome of a pass.

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    fmt, io,
    net::IpAddr,
};

use nix::errno::Errno;

use ipnet::IpNet;

use crate::{
    HostProfile, NetworkId, PortKey, WorkloadId,
    model::{open_files::OpenFileLimit, topology::Topology, underlay::Bridge},
};

/// The result of applying the description to the kernel.
///
/// Failures are retried every [`check_interval`](crate::Config::check_interval) and on each update,
/// except that an update retries a workload's links and routes only if it affects that workload's
/// namespace.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Report {
    /// The parts of the description that could not be applied.
    pub failures: Vec<DataPlaneFailure>,
    /// Published ports that another process on this host has already bound. Each also appears in
    /// `failures`.
    pub ports_in_use: BTreeSet<PortKey>,
    /// What the other hosts should know about this one. `None` if the host could not be read.
    pub profile: Option<HostProfile>,
    /// The addresses of each workload on the gateway bridge, if it has an interface there.
    pub gateway_addresses: BTreeMap<WorkloadId, Vec<IpAddr>>,
    /// The number of changes that the latest pass has made to the kernel.
    pub changes: usize,
    /// Whether the pass gave up before creating the links.
    is_aborted: bool,
    /// For each workload that may lack an interface or a VIP, the index of the first failure
    /// responsible.
    incomplete_workloads: BTreeMap<WorkloadId, usize>,
}

/// A part of the description that could not be applied. The message includes the cause, so it has no
/// [`source`](Error::source).
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct DataPlaneFailure {
    /// What is affected.
    pub object: FailedObject,
    /// The one network that suffers from an [outside cause](FailedObject::OtherProgram), if the others do not.
    pub impaired_network: Option<NetworkId>,
    /// The failed operation and the kernel's error.
    pub reason: String,
    /// Whether the operation failed for lack of privileges.
    pub permission_denied: bool,
    /// The limit on open files, if the operation failed because the process has reached it.
    pub open_file_limit: Option<OpenFileLimit>,
    /// The kind of the operating system's error, if one has caused the failure.
    pub io_error_kind: Option<io::ErrorKind>,
}

/// What a [`DataPlaneFailure`] affects.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub enum FailedObject {
    /// The whole host: published ports and traffic to other networks.
    Host,
    /// Something outside the data plane's control: a port held by another process, a foreign
    /// firewall rule, or the path MTU between hosts.
    OtherProgram,
    /// The description contains conflicting objects, such as two with the same address; the reason
    /// identifies them. Everything else is applied, and traffic for the contested address or port
    /// may go to either object. At most 100 conflicts are reported.
    Description,
    /// A network, on this host.
    Network(NetworkId),
    /// A workload's interfaces or VIPs.
    Workload(WorkloadId),
    /// A workload's `allow_to` and `publish_from`, because another network of its namespace
    /// [bypasses them](crate::check_policy). The workload stays connected, and the policy still
    /// applies to our own interfaces.
    Policy(WorkloadId),
}

impl Report {
    /// Succeeds if there is no failure.
    ///
    /// # Errors
    ///
    /// The first failure.
    pub fn check(&self) -> Result<(), DataPlaneFailure> {
        match self.failures.first() {
            Some(failure) => Err(failure.clone()),
            None => Ok(()),
        }
    }

    /// Whether everything was applied, apart from what outside interference or conflicts in the
    /// description prevent.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.failures
            .iter()
            .map(|failure| &failure.object)
            .all(|object| {
                matches!(
                    object,
                    FailedObject::OtherProgram
                        | FailedObject::Description
                        | FailedObject::Policy(_)
                )
            })
    }

    /// The first failure that affects the whole host, not only one workload or network.
    #[must_use]
    pub fn host_failure(&self) -> Option<&DataPlaneFailure> {
        self.failures
            .iter()
            .find(|failure| failure.object == FailedObject::Host)
    }

    /// Returns the first failure that may have left a workload without an interface, a VIP or its
    /// policy. Do not start the workload's process while there is one.
    #[must_use]
    pub fn workload_failure(&self, workload: impl Into<WorkloadId>) -> Option<&DataPlaneFailure> {
        if self.is_aborted {
            return self.host_failure();
        }

        let workload = workload.into();
        if let Some(index) = self.incomplete_workloads.get(&workload) {
            return self.failures.get(*index);
        }

        let policy = FailedObject::Policy(workload);
        self.failures
            .iter()
            .find(|failure| failure.object == policy)
    }

    /// The report for a pass that gave up before creating the links.
    pub(crate) fn aborted(failure: DataPlaneFailure) -> Self {
        Self {
            failures: vec![failure],
            is_aborted: true,
            ..Self::default()
        }
    }

    /// The report for a pass that finds everything as this one has left it.
    pub(crate) fn without_changes(&self) -> Self {
        Self {
            changes: 0,
            ..self.clone()
        }
    }

    pub(crate) fn add_failure(
        &mut self,
        object: FailedObject,
        reason: impl Into<Box<dyn Error + Send + Sync>>,
    ) {
        self.failures.push(DataPlaneFailure::new(object, reason));
    }

    /// Reports the bridges of containers whose addresses are in the subnet of the gateway bridge.
    pub(crate) fn find_gateway_conflicts(&mut self, topology: &Topology) {
        let subnet = IpNet::from(topology.gateway.address.trunc());

        for (addr, device) in &topology.underlay.addresses {
            let bridge = topology.underlay.bridges.get(device);
            if subnet.contains(addr) && bridge == Some(&Bridge::Containers) {
                let reason = format!(
                    "the bridge {device} has the address {addr}, which is in the subnet {subnet} of \
                     the gateway bridge, so its containers may lose their connections; create its \
                     network again with another subnet"
                );
                self.add_failure(FailedObject::OtherProgram, reason);
            }
        }
    }

    /// Whether every failure is either confined to one workload or outside our control.
    pub(crate) fn is_complete_for_host(&self) -> bool {
        self.failures.iter().all(|failure| {
            failure.object == FailedObject::OtherProgram || failure.workload().is_some()
        })
    }

    /// Removes repeated failures, and finds the workloads that the failures affect.
    pub(crate) fn find_incomplete_workloads(&mut self, topology: &Topology) {
        let mut seen = BTreeSet::new();
        self.failures
            .retain(|failure| seen.insert(failure.to_string()));

        self.incomplete_workloads.clear();
        if self.is_complete() {
            return;
        }

        for (id, workload) in &topology.workloads {
            let index = self
                .failures
                .iter()
                .position(|failure| match &failure.object {
                    FailedObject::Workload(failed) => failed == id,
                    FailedObject::Network(failed) => workload
                        .interfaces
                        .iter()
                        .any(|interface| interface.network == *failed),
                    FailedObject::Host
                    | FailedObject::OtherProgram
                    | FailedObject::Description
                    | FailedObject::Policy(_) => false,
                });
            if let Some(index) = index {
                self.incomplete_workloads.insert(id.clone(), index);
            }
        }
    }

    /// Turns the gateway addresses of `earlier` into those of `topology`. Returns whether any differ.
    pub(crate) fn update_gateway_addresses(
        &mut self,
        earlier: Option<&Topology>,
        topology: &Topology,
    ) -> bool {
        let mut ids = BTreeSet::new();
        match earlier {
            Some(earlier) => {
                for inode in topology.namespaces.changed_keys(&earlier.namespaces) {
                    let versions = [earlier, topology].map(|version| version.namespaces.get(inode));
                    let workloads = versions
                        .into_iter()
                        .flatten()
                        .flat_map(|namespace| &namespace.workloads);
                    ids.extend(workloads.map(|workload| &workload.id));
                }
            }
            None => ids.extend(topology.workloads.keys()),
        }

        let mut has_changed = false;
        for id in ids {
            let workload = topology.workloads.get(id);
            let addresses = workload.and_then(|workload| topology.gateway_addresses(workload));
            has_changed |= self.gateway_addresses.remove(id) != addresses;
            self.gateway_addresses
                .extend(addresses.map(|addresses| (id.clone(), addresses)));
        }
        has_changed
    }

    /// Compares two reports, ignoring the number of changes and the gateway addresses.
    pub(crate) fn has_same_findings(&self, other: &Self) -> bool {
        self.failures == other.failures
            && self.profile == other.profile
            && self.is_aborted == other.is_aborted
            && self.incomplete_workloads == other.incomplete_workloads
    }
}

impl DataPlaneFailure {
    /// Describes a failure of `object`, and recognises missing permissions and file descriptors in `reason`.
    #[must_use]
    pub fn new(object: FailedObject, reason: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        let reason = reason.into();
        let open_file_limit = OpenFileLimit::cause_of(&*reason);
        let io_error_kind = io_error_kind(&*reason);
        Self {
            object,
            impaired_network: None,
            reason: match open_file_limit {
                Some(limit) => format!("{reason}: {limit}"),
                None => reason.to_string(),
            },
            open_file_limit,
            permission_denied: io_error_kind == Some(io::ErrorKind::PermissionDenied),
            io_error_kind,
        }
    }

    pub(crate) fn of_host(reason: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::new(FailedObject::Host, reason)
    }

    /// The affected workload, if the failure is confined to one.
    pub(crate) const fn workload(&self) -> Option<&WorkloadId> {
        match &self.object {
            FailedObject::Workload(id) | FailedObject::Policy(id) => Some(id),
            FailedObject::Host
            | FailedObject::OtherProgram
            | FailedObject::Description
            | FailedObject::Network(_) => None,
        }
    }

    /// Prefixes the reason with the name of the part that failed.
    pub(crate) fn in_part(mut self, part: &str) -> Self {
        self.reason = format!("{part}: {}", self.reason);
        self
    }
}

impl fmt::Display for DataPlaneFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.object {
            FailedObject::Host | FailedObject::OtherProgram | FailedObject::Description => {}
            FailedObject::Network(id) => write!(f, "network {id}: ")?,
            FailedObject::Workload(id) | FailedObject::Policy(id) => write!(f, "workload {id}: ")?,
        }
        if let Some(id) = &self.impaired_network {
            write!(f, "network {id}: ")?;
        }
        f.write_str(&self.reason)
    }
}

impl Error for DataPlaneFailure {}

/// The kind of the last I/O error among `error` and its sources.
fn io_error_kind(error: &(dyn Error + 'static)) -> Option<io::ErrorKind> {
    if let Some(kind) = error.source().and_then(io_error_kind) {
        return Some(kind);
    }
    if let Some(errno) = error.downcast_ref::<Errno>() {
        return Some(io::Error::from(*errno).kind());
    }
    error.downcast_ref::<io::Error>().map(io::Error::kind)
}

#[cfg(test)]
mod tests {
    use overlay_linux::{link::LinkError, nft::NftError};

    use super::*;

    #[test]
    fn missing_privileges_are_recognised_by_the_type_of_the_error() {
        assert!(DataPlaneFailure::of_host(rejected(Errno::EPERM)).permission_denied);
        assert!(!DataPlaneFailure::of_host(rejected(Errno::EOPNOTSUPP)).permission_denied);

        let open = NftError::Io {
            operation: "open".into(),
            source: Errno::EACCES.into(),
        };
        assert!(DataPlaneFailure::of_host(open).permission_denied);
        assert!(!DataPlaneFailure::of_host("Operation not permitted").permission_denied);
    }

    fn rejected(errno: Errno) -> LinkError {
        LinkError::Rejected {
            operation: "add".into(),
            errno,
            reason: String::new(),
        }
    }
}
