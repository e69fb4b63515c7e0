//! The findings of the data plane, and what it has failed to configure.

use std::{collections::BTreeSet, net::SocketAddr};

use overlay_dataplane::{
    DataPlane, DataPlaneFailure, FailedObject, HostId, PortKey, Protocol, WorkloadId,
    health::ClusterView,
};
use swarm_state::{Assignment, NodeId};

use super::{Cause, Finding, from_data_plane};

/// The cluster context that lets the data plane use names in its findings and tell a blocked tunnel from a failed host.
pub(crate) struct SwarmView<'a> {
    pub(crate) assignment: Option<&'a Assignment>,
    pub(crate) gossip_port: u16,
    /// The peers whose tunnel does not respond even though they are running.
    pub(crate) blocked_tunnels: &'a BTreeSet<NodeId>,
}

/// Everything that the data plane has found or failed to do.
pub(crate) fn examine(data_plane: &DataPlane, view: &SwarmView<'_>) -> Vec<Finding> {
    let report = data_plane.reports().borrow().clone();

    // The description is only inconsistent briefly, when updates arrive out of order, so ignore that.
    let failures = report
        .failures
        .iter()
        .filter(|failure| failure.object != FailedObject::Description)
        .map(|failure| explain(failure, view.assignment));

    let findings = data_plane
        .findings_with(view)
        .into_iter()
        .map(|mut finding| {
            finding.problem = with_network_names(finding.problem, view.assignment);
            from_data_plane(finding)
        });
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

    fn workload_name(&self, workload: &WorkloadId) -> Option<String> {
        let id = workload.as_str().parse().ok()?;
        Some(match self.assignment?.task(id) {
            Some(assigned) => format!("task {}", assigned.task.name),
            None => format!("attachment {id}"),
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
            .filter_map(|(_, addr)| addr.parse::<SocketAddr>().ok())
            .any(|addr| port == PortKey::new(Protocol::Tcp, addr.port()))
    }

    fn has_kept_running(&self, host: &HostId) -> Option<bool> {
        let node = host.as_str().parse().ok()?;
        Some(self.blocked_tunnels.contains(&node))
    }
}

/// Describes a failure with the names that the operator knows, instead of ids.
fn explain(failure: &DataPlaneFailure, assignment: Option<&Assignment>) -> Finding {
    let mut problem = with_network_names(failure.to_string(), assignment);
    if let FailedObject::Workload(workload) = &failure.object {
        if let Some(assigned) = assignment
            .iter()
            .flat_map(|assignment| &assignment.tasks)
            .find(|task| task.task.id.as_str() == workload.as_str())
        {
            problem = format!("task {}: {}", assigned.task.name, failure.reason);
        }
    }

    let remedy = if failure.permission_denied {
        "Run the daemon as root"
    } else if failure.object == FailedObject::OtherProgram {
        "Change that program or setting; the node then recovers automatically"
    } else {
        "The node keeps retrying. If this persists, look for missing kernel modules with \"swarm-bin doctor --computer\""
    };
    Finding::new(Cause::DataPlaneFailure, problem.clone(), remedy).about(problem)
}

fn with_network_names(mut text: String, assignment: Option<&Assignment>) -> String {
    for network in assignment
        .iter()
        .flat_map(|assignment| &assignment.networks)
    {
        text = text.replace(network.id.as_str(), &network.name);
    }
    text
}
