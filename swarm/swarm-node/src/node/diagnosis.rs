//! Diagnostics for this node and for the whole swarm.

use std::time::Duration;

use swarm_diagnosis::{
    ConnectionMap, Diagnosis, NodeReport,
    findings::{Finding, swarm},
};
use swarm_state::{
    RequestError,
    spec::{NodeRole, ServiceSpec},
};
use tokio::time::timeout;

use super::RawNode;
use crate::{
    errors::{not_in_swarm, unavailable},
    rpc::session::{Request, Response},
};

const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(8);

impl RawNode {
    /// Returns the swarm-wide problems visible in the cluster state, including which other nodes have
    /// findings. No other node is contacted. The list is empty on a worker or when there is no leader.
    #[must_use]
    pub fn swarm_findings(&self) -> Vec<Finding> {
        let Some(node) = self.active() else {
            return Vec::new();
        };
        let Some(manager) = node
            .manager
            .as_ref()
            .filter(|manager| manager.leader().is_some())
        else {
            return Vec::new();
        };

        let mut findings = manager.swarm_findings();
        findings.extend(manager.read(|state| swarm::nodes_with_findings(state, node.node_id)));
        findings
    }

    /// Warns if a service with this specification would use an encrypted network, but publish ports
    /// through an ingress network that is not encrypted. Always `None` on a worker.
    pub fn unencrypted_ingress(&self, service: &ServiceSpec) -> Option<Finding> {
        self.read(|state| swarm::unencrypted_ingress(state, [service]))
            .ok()?
    }

    /// Returns this node's own observations, without contacting other nodes.
    #[must_use]
    pub fn report(&self) -> NodeReport {
        let of_worker = self.active().map(|node| node.worker.diagnostics().report());
        NodeReport {
            findings: self.findings(),
            ..of_worker.unwrap_or_default()
        }
    }

    /// Asks all nodes which connections they have seen. It takes at most about 4 s.
    ///
    /// # Errors
    /// This node is not a manager, or there is no leader.
    pub async fn map(&self) -> Result<ConnectionMap, RequestError> {
        self.wait_for_role(NodeRole::Manager).await;
        self.manager()?.map().await
    }

    /// Asks all nodes of the swarm what they observe. Works on every node, and takes at most 8 s.
    ///
    /// # Errors
    /// This node is not in a swarm or cannot reach the leader. [`report`](Self::report) has the details.
    pub async fn diagnose(&self) -> Result<Diagnosis, RequestError> {
        let node = self.active().ok_or_else(not_in_swarm)?;

        let asked = async {
            if let Some(manager) = &node.manager {
                return Some(manager.diagnose().await);
            }

            let session = node.worker.leader().session().await;
            match session.ask(Request::Diagnose).await? {
                Ok(Response::Diagnosis(diagnosis)) => Some(Ok(diagnosis)),
                Ok(_) => None,
                Err(error) => Some(Err(error)),
            }
        };
        let answer = timeout(DIAGNOSIS_TIMEOUT, asked).await.ok().flatten();
        answer.unwrap_or_else(|| Err(unavailable("the leader of the swarm does not answer")))
    }
}
