//! Replaces the `tasks` module when the feature `unstable` is off.
//!
//! The types are uninhabited, so the rest of the worker compiles without any `cfg` attributes.

use std::sync::Arc;

use futures_util::stream::{self, Empty};
use swarm_diagnosis::trace::runner::NameFiles;
use swarm_io::Alarm;
use swarm_state::{Assignment, NodeId, TaskId};

use super::{
    Worker,
    cluster::ClusterWatch,
    network::{ConnectError, NodeNetwork},
};
use crate::{
    config::NodeConfig,
    rpc::{LogItem, LogOptions},
};

pub(super) enum Adopted {}
pub(super) enum Tasks {}
pub(super) type AdoptError = !;

/// The one inhabited type, because every node holds one. Nothing is ever sent through it.
#[derive(Clone, Debug, Default)]
pub(crate) struct HealthChanges(());

impl Adopted {
    pub(super) async fn find(
        _: &NodeConfig,
        _: Option<Arc<Assignment>>,
    ) -> Result<Option<Self>, AdoptError> {
        Ok(None)
    }

    pub(super) async fn connect(&self, _: &Arc<NodeNetwork>) -> Result<(), ConnectError> {
        match *self {}
    }

    pub(super) fn supervise(self, _: &Worker, _: HealthChanges, _: &Alarm) -> Arc<Tasks> {
        match self {}
    }
}

impl Tasks {
    pub(super) async fn remove_all(&self) {
        match *self {}
    }
}

pub(super) async fn remove_leftovers(_: &NodeConfig) {}

pub(super) fn name_files(_: &ClusterWatch, _: &NodeNetwork, _: TaskId) -> Option<NameFiles> {
    None
}

pub(super) async fn output(
    _: &NodeConfig,
    _: NodeId,
    _: Vec<TaskId>,
    _: LogOptions,
) -> Empty<LogItem> {
    stream::empty()
}
