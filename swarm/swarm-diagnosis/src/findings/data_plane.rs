//! The findings of the data plane, and what it has failed to configure.

use std::collections::BTreeSet;

use overlay_dataplane::{
    DataPlane, DataPlaneFailure, FailedObject, HostId, NetworkId, PortKey, Protocol, WorkloadId,
    health::ClusterView,
};
use overlay_linux::userns;
use swarm_io::Subscriber;
use swarm_state::{Assignment, NodeId};

use super::{Cause, Finding, from_data_plane};
use crate::wording::wording;

/// The cluster context that lets the data plane use names in its findings and tell a blocked tunnel from a failed host.
pub(crate) struct SwarmView<'a> {
    pub(crate) assignment: Option<&'a Assignment>,
    pub(crate) gossip_port: u16,
    /// The peers whose tunnel does not respond even though they are running.
    pub(crate) blocked_tunnels: &'a BTreeSet<NodeId>,
}

/// Everything that the data plane has found or failed to do.
pub(crate) fn examine(data_plane: &DataPlane, view: &SwarmView<'_>) -> Vec<Finding> {
    let report = Subscriber::from(data_plane.reports()).get();

    // The description is only inconsistent briefly, when updates arrive out of order, so ignore that.
    let failures = report
        .failures
        .iter()
        .filter(|failure| failure.object != FailedObject::Description)
        .map(|failure| explain(failure, view));

    let findings = data_plane
        .findings_with(view)
        .into_iter()
        .map(from_data_plane);
    failures.chain(findings).collect()
}

impl ClusterView for SwarmView<'_> {
    fn host_name(&self, host: &HostId) -> Option<String> {
        let node = self
            .assignment?
            .nodes
            .iter()
            .find(|node| node.id.as_str() == host.as_str())?;
        Some(node.hostname.clone())
    }

    fn network_name(&self, id: &NetworkId) -> Option<String> {
        let network = self
            .assignment?
            .networks
            .iter()
            .find(|network| network.id.as_str() == id.as_str())?;
        Some(network.name.clone())
    }

    fn workload_name(&self, workload: &WorkloadId) -> Option<String> {
        let id = workload.as_str().parse().ok()?;
        Some(match self.assignment?.task(id) {
            Some(assigned) => format!("task {}", assigned.task.name),
            None => format!("attachment {}", self.assignment?.attachment(id)?.name),
        })
    }

    fn must_be_reachable(&self, host: &HostId, port: PortKey) -> bool {
        if port.port == self.gossip_port {
            return true;
        }

        let managers = self
            .assignment
            .iter()
            .flat_map(|assignment| &assignment.managers);
        managers
            .filter(|(id, _)| id.as_str() == host.as_str())
            .any(|(_, addr)| port == PortKey::new(Protocol::Tcp, addr.port()))
    }

    fn has_kept_running(&self, host: &HostId) -> Option<bool> {
        let node = host.as_str().parse().ok()?;
        Some(self.blocked_tunnels.contains(&node))
    }
}

/// Describes a failure with the names that the operator knows, instead of ids.
fn explain(failure: &DataPlaneFailure, view: &SwarmView<'_>) -> Finding {
    let problem = match subject(failure, view) {
        Some(subject) => format!("{subject}: {}", failure.reason),
        None => failure.to_string(),
    };

    if let FailedObject::Policy(workload) = &failure.object {
        let remedy =
            "Disconnect the workload from that network, or remove these lists from its policy";
        return Finding::new(Cause::BypassedPolicy, problem, remedy).about(workload.as_str());
    }

    let remedy = remedy(failure, userns::is_host_root());
    Finding::new(Cause::DataPlaneFailure, problem.clone(), &remedy).about(problem)
}

fn remedy(failure: &DataPlaneFailure, is_root: bool) -> String {
    // The kernel also answers EPERM when another program holds a lock, which no privilege overrides.
    let remedy = if failure.object == FailedObject::OtherProgram {
        "Change that program or setting; the node then recovers automatically"
    } else if failure.open_file_limit.is_some() {
        "Raise the daemon's limit on open files"
    } else if failure.permission_denied && is_root {
        "Check what restricts the daemon: its capabilities, a container, AppArmor or SELinux"
    } else if failure.permission_denied {
        "Run the daemon as root"
    } else {
        return wording().check_kernel();
    };
    remedy.to_owned()
}

/// The workload or network that a failure is about, if its name is known.
fn subject(failure: &DataPlaneFailure, view: &SwarmView<'_>) -> Option<String> {
    let network = match &failure.object {
        FailedObject::Workload(id) | FailedObject::Policy(id) => return view.workload_name(id),
        FailedObject::Network(id) => id,
        FailedObject::Host | FailedObject::OtherProgram | FailedObject::Description | _ => {
            failure.impaired_network.as_ref()?
        }
    };
    Some(format!("network {}", view.network_name(network)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_is_only_advised_where_it_would_help() {
        for (object, is_root, helps) in [
            (FailedObject::Host, false, true),
            (FailedObject::Host, true, false),
            (FailedObject::OtherProgram, false, false),
        ] {
            let mut failure = DataPlaneFailure::new(object, "");
            failure.permission_denied = true;
            assert_eq!(remedy(&failure, is_root).contains("as root"), helps);
        }
    }
}
