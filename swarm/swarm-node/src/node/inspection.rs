//! The diagnostics that only the daemon offers: the map of connections, the status of policies, and a way into a workload's network.

use std::collections::BTreeSet;

use swarm_diagnosis::{
    ClusterReport, ConnectionMap, NodeReport, WorkloadNetwork, policies::PolicyStatus,
    trace::workload::Workload, wording::wording,
};
use swarm_state::{RequestError, RequestErrorKind, spec::NodeRole};

use super::RawNode;
use crate::errors::not_in_swarm;
use crate::rpc::questions::Question;

impl RawNode {
    /// Returns this node's own observations, without contacting other nodes.
    #[must_use]
    pub fn report(&self) -> NodeReport {
        let of_worker = self.active().map(|node| node.worker.diagnostics().report());
        NodeReport {
            findings: self.findings(),
            ..of_worker.unwrap_or_default()
        }
    }

    pub(crate) async fn latest_reports(&self) -> Result<ClusterReport, RequestError> {
        self.manager()?
            .collect_reports(Question::LatestReport)
            .await
    }

    /// Asks all nodes which connections they have seen. It takes at most about 4 s.
    ///
    /// # Errors
    /// This node is not a manager, or there is no leader.
    pub async fn map(&self) -> Result<ConnectionMap, RequestError> {
        self.wait_for_role(NodeRole::Manager).await;
        self.manager()?.map().await
    }

    /// Asks all nodes which access policies they have applied. It takes at most about 4 s.
    ///
    /// # Errors
    /// This node is not a manager, or there is no leader.
    pub async fn policies(&self) -> Result<PolicyStatus, RequestError> {
        self.wait_for_role(NodeRole::Manager).await;
        self.manager()?.policies().await
    }

    /// Returns a local workload's network so that a process can [enter](WorkloadNetwork::enter) it. `term` is
    /// a service, or the name, id or id prefix of a task or attachment. No leader is needed.
    ///
    /// # Errors
    /// `NotFound` if there is no such workload on this node. The message lists the nodes that have one.
    pub fn workload_network(&self, term: &str) -> Result<WorkloadNetwork, RequestError> {
        let node = self.active().ok_or_else(not_in_swarm)?;
        if let Some(network) = node.worker.workload_network(term) {
            return network;
        }

        // Only a manager knows all workloads, and the names of nodes.
        let on_manager = self.read(|state| {
            let names: BTreeSet<String> = Workload::find(state, term)
                .into_iter()
                .map(|workload| workload.host.name)
                .collect();
            Vec::from_iter(names)
        });
        let nodes = on_manager.unwrap_or_else(|_| node.worker.peers_with_workload(term));

        let text = if nodes.is_empty() {
            wording().no_such_workload(term)
        } else {
            wording().workload_elsewhere(term, &nodes.join(", "))
        };
        Err(RequestError::new(RequestErrorKind::NotFound, text))
    }
}
