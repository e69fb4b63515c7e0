//! Replaces `managing` when the `manager` feature is off. Such a node is always a worker: `Manager` is
//! uninhabited, so an `Option<Manager>` can only be `None`.

use std::{error::Error, future::pending, net::SocketAddr, sync::Arc};

use swarm_diagnosis::findings::Finding;
use swarm_state::{Operation, Reply, RequestError, RequestErrorKind, State, spec::NodeRole};

use super::{
    ActiveNode, RawNode,
    errors::not_a_manager,
    launch::{Launch, ResumeError},
    state_file::StateFile,
};
use crate::{
    config::NodeConfig,
    credentials::Credentials,
    security::{DataKey, NodeIdentity},
    worker::Worker,
};

#[derive(Debug)]
pub(crate) enum Manager {}

impl Manager {
    pub(super) async fn stop(&self) {}
    pub(super) async fn leave_group(&self) {}
    pub(super) async fn hand_over_leadership(&self, _: &Worker) {}
    pub(super) async fn wait_until_registered(&self) {}
    pub(super) async fn serve(&self, _: &NodeConfig, _: &Worker) {}
    pub(super) fn add_findings(&self, _: &NodeConfig, _: &mut Vec<Finding>) {}
    pub(super) fn set_credentials(&self, _: Credentials) {}

    pub(super) fn voters(&self) -> usize {
        match *self {}
    }

    pub(super) fn data_key(&self) -> DataKey {
        match *self {}
    }

    pub(super) fn findings_to_log(&self) -> Option<Vec<Finding>> {
        match *self {}
    }

    pub(super) fn renew_own_identity(&self) -> Result<NodeIdentity, Box<dyn Error + Send + Sync>> {
        match *self {}
    }
}

impl RawNode {
    pub(super) fn read<R>(&self, _: impl FnOnce(&State) -> R) -> Result<R, RequestError> {
        Err(not_a_manager())
    }

    pub(super) async fn read_barrier(&self) -> Result<(), RequestError> {
        Err(not_a_manager())
    }

    pub(super) async fn propose(&self, _: Operation) -> Result<Reply, RequestError> {
        Err(not_a_manager())
    }

    pub(super) async fn wait_for_role(&self, _: NodeRole) {}

    pub(super) async fn data_key(&self) -> Result<Option<DataKey>, ResumeError> {
        Err(not_built().into())
    }
}

pub(super) async fn resume(
    _: &Launch,
    _: &Credentials,
    _: &mut StateFile,
    _: Option<DataKey>,
) -> Result<Option<Arc<Manager>>, RequestError> {
    Ok(None)
}

pub(super) async fn join(
    _: &Launch,
    _: &Credentials,
    _: SocketAddr,
    _: &mut StateFile,
) -> Result<Arc<Manager>, RequestError> {
    Err(not_built())
}

/// Never returns. If the managers promote this node, it keeps working as a worker.
pub(super) async fn wait_for_new_role(node: &ActiveNode) {
    let mut assignments = node.assignments();
    let promoted = assignments.wait_for(|assignment| {
        assignment
            .as_ref()
            .is_some_and(|assignment| assignment.desired_role == NodeRole::Manager)
    });
    if promoted.await.is_ok() {
        tracing::warn!(
            "this node was promoted, but stays a worker: {}",
            not_built()
        );
    }
    pending().await
}

pub(super) async fn change_role(_: &Launch, _: &ActiveNode) -> Result<ActiveNode, RequestError> {
    Err(not_built())
}

fn not_built() -> RequestError {
    let text = "swarm-node was built without the feature `manager`";
    RequestError::new(RequestErrorKind::FailedPrecondition, text)
}
