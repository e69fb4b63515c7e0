//! Diagnostics for this node and for the whole swarm.

use std::time::Duration;

use swarm_diagnosis::{ClusterReport, Trace, TraceRequest, findings::Finding, wording::wording};
use swarm_state::{RequestError, RequestErrorKind, spec::NodeRole};
use tokio::time::timeout;

use super::RawNode;
use crate::{
    errors::unavailable,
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
        node.manager
            .as_ref()
            .map(|manager| manager.cluster_findings(node.node_id))
            .unwrap_or_default()
    }

    /// Follows a connection with real probes: see [`Node::trace`](crate::Node::trace).
    pub(crate) async fn trace(&self, request: TraceRequest) -> Result<Trace, RequestError> {
        self.require_kernel()?;
        self.wait_for_role(NodeRole::Manager).await;
        let node = self
            .require_active()
            .map_err(|error| reword(error, wording().no_swarm()))?;

        match &node.manager {
            Some(manager) => manager.trace(&request).await,
            None => Err(RequestError::new(
                RequestErrorKind::NotManager,
                wording().trace_on_worker(),
            )),
        }
    }

    /// Asks all nodes what they observe: see [`Node::diagnose`](crate::Node::diagnose).
    pub(crate) async fn diagnose(&self) -> Result<ClusterReport, RequestError> {
        let node = self
            .require_active()
            .map_err(|error| reword(error, wording().not_in_swarm()))?;

        let asked = async {
            if let Some(manager) = &node.manager {
                return Some(manager.diagnose().await);
            }

            let session = node.worker.leader().session().await;

            // In a task, because a caller that stops polling would hold up the session's other requests.
            let answer = async move { session.ask(Request::Diagnose).await };
            match node.worker.run(answer).await?? {
                Ok(Response::Diagnosis(diagnosis)) => Some(Ok(diagnosis)),
                Ok(_) => None,
                Err(error) => Some(Err(error)),
            }
        };
        let answer = timeout(DIAGNOSIS_TIMEOUT, asked).await.ok().flatten();
        answer.unwrap_or_else(|| Err(unavailable("the leader of the swarm does not answer")))
    }
}

/// Uses Docker's text on a node that is in no swarm. Any other node keeps the reason why it does not run.
fn reword(error: RequestError, text: String) -> RequestError {
    if error.kind == RequestErrorKind::NotInSwarm {
        return error.for_docker(text);
    }
    error
}
