//! Replaces this folder when the `manager` feature is off. Such a node is always a worker: `Manager` is
//! uninhabited, so an `Option<Manager>` can only be `None`.

use std::{
    error::Error,
    future::{Pending, pending},
    net::SocketAddr,
    path::Path,
    sync::Arc,
};

use swarm_diagnosis::{ClusterReport, Trace, TraceRequest, findings::Finding};
use swarm_io::Subscriber;
use swarm_state::{
    NodeId, Operation, Reply, RequestError, RequestErrorKind, State,
    epochs::LogPosition,
    spec::NodeRole,
    store::{Batch, Sequence, Store},
};

use crate::{
    config::NodeConfig,
    credentials::Credentials,
    launch::{Launch, ResumeError},
    model::Term,
    security::{DataKey, NodeIdentity},
    state_file::StateFile,
    worker::Worker,
};

#[derive(Debug)]
pub(crate) enum Manager {}

impl Manager {
    pub(crate) async fn stop(&self) {}
    pub(crate) async fn leave_group(&self) {}
    pub(crate) async fn hand_over_leadership(&self, _: &Worker) {}
    pub(crate) async fn wait_until_registered(&self) {}
    pub(crate) async fn serve(&self, _: &NodeConfig, _: &Worker) {}
    pub(crate) fn add_findings(&self, _: &NodeConfig, _: &mut Vec<Finding>) {}
    pub(crate) fn await_node(&self, _: NodeId) {}
    pub(crate) fn set_credentials(&self, _: Credentials) {}

    pub(crate) fn read<R>(&self, _: impl FnOnce(&State) -> R) -> R {
        match *self {}
    }

    pub(crate) async fn catch_up(&self) -> Result<(), RequestError> {
        match *self {}
    }

    pub(crate) async fn submit(&self, _: &Worker, _: Operation) -> Result<Reply, RequestError> {
        match *self {}
    }

    pub(crate) fn read_store<R>(&self, _: impl FnOnce(&Store, bool) -> R) -> R {
        match *self {}
    }

    pub(crate) fn note_store_reader(&self) {
        match *self {}
    }

    pub(crate) fn write_time(&self) -> std::time::Duration {
        match *self {}
    }

    pub(crate) fn has_caught_up(&self) -> bool {
        match *self {}
    }

    pub(crate) async fn replay_log(&self) {
        match *self {}
    }

    pub(crate) async fn sync_store(&self) -> Result<u64, RequestError> {
        match *self {}
    }

    pub(crate) async fn write_store(
        &self,
        _: Sequence,
        _: Vec<Batch>,
    ) -> Result<Vec<Result<u64, RequestError>>, RequestError> {
        match *self {}
    }

    pub(crate) fn leading_term(&self) -> Option<Term> {
        match *self {}
    }

    pub(crate) fn watch_raft(&self) -> Subscriber<()> {
        match *self {}
    }

    pub(crate) fn has_lost_log(&self) -> bool {
        match *self {}
    }

    pub(crate) fn is_leader(&self) -> bool {
        match *self {}
    }

    pub(crate) fn has_leader(&self) -> bool {
        match *self {}
    }

    pub(crate) fn committed(&self) -> LogPosition {
        match *self {}
    }

    pub(crate) fn store_changed(&self) -> Pending<()> {
        match *self {}
    }

    pub(crate) fn voters(&self) -> usize {
        match *self {}
    }

    pub(crate) fn data_key(&self) -> DataKey {
        match *self {}
    }

    pub(crate) fn cluster_findings(&self, _: NodeId) -> Vec<Finding> {
        match *self {}
    }

    pub(crate) async fn diagnose(&self) -> Result<ClusterReport, RequestError> {
        match *self {}
    }

    pub(crate) async fn trace(&self, _: &TraceRequest) -> Result<Trace, RequestError> {
        match *self {}
    }

    pub(crate) fn findings_to_log(&self) -> Option<Vec<Finding>> {
        match *self {}
    }

    pub(crate) fn renew_own_identity(&self) -> Result<NodeIdentity, Box<dyn Error + Send + Sync>> {
        match *self {}
    }
}

/// The role never changes, so there is nothing to wait for.
pub(crate) const ROLE_CHANGE_TIMEOUT: std::time::Duration = std::time::Duration::ZERO;

pub(crate) async fn open_data_key(_: &Path) -> Result<Option<DataKey>, ResumeError> {
    Err(not_built().into())
}

pub(crate) async fn resume(
    _: &Launch,
    _: &Credentials,
    _: &mut StateFile,
    _: Option<DataKey>,
) -> Result<Option<Arc<Manager>>, RequestError> {
    Ok(None)
}

pub(crate) async fn join(
    _: &Launch,
    _: &Credentials,
    _: SocketAddr,
    _: &mut StateFile,
) -> Result<Arc<Manager>, RequestError> {
    Err(not_built())
}

/// Never returns. If the managers promote this node, it keeps working as a worker.
pub(crate) async fn wait_for_new_role(worker: &Worker, _: Option<&Manager>) {
    let mut assignments = worker.watch_assignment();
    let promoted = assignments.wait_until(|assignment| {
        assignment
            .as_ref()
            .is_some_and(|assignment| assignment.desired_role == NodeRole::Manager)
    });
    promoted.await;
    tracing::warn!(
        "this node was promoted, but stays a worker: {}",
        not_built()
    );
    pending().await
}

pub(crate) async fn prepare_new_role(
    _: &Launch,
    _: &Worker,
    _: Option<&Manager>,
) -> Result<(Credentials, StateFile, Option<Arc<Manager>>), RequestError> {
    Err(not_built())
}

fn not_built() -> RequestError {
    let text = "swarm-node was built without the feature `manager`";
    RequestError::new(RequestErrorKind::FailedPrecondition, text)
}
