//! On-demand inspection of a single connection or workload.

use std::collections::BTreeSet;

use swarm_diagnosis::{
    Trace, TraceRequest, WorkloadNetwork, trace::workload::Workload, wording::wording,
};
use swarm_state::{RequestError, RequestErrorKind, spec::NodeRole};

use super::RawNode;
use crate::errors::not_in_swarm;

impl RawNode {
    /// Follows a connection with real probes, up to the reply or the step that fails. The backends
    /// see connections without data, or datagrams of white space. It has up to six rounds of at most 4 s.
    ///
    /// # Errors
    /// The request is invalid, its source does not exist, this node is not a manager, or there is no leader.
    /// A failing connection is reported in the trace, not as an error.
    pub async fn trace(&self, request: TraceRequest) -> Result<Trace, RequestError> {
        self.wait_for_role(NodeRole::Manager).await;
        if self.active().is_some_and(|node| node.manager.is_none()) {
            return Err(RequestError::new(
                RequestErrorKind::NotManager,
                wording().trace_on_worker(),
            ));
        }

        let manager = self.manager()?;
        manager.trace(&request).await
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
