//! What a node brings along into a recovered cluster.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::object::{Task, VirtualIp};
use crate::spec::{AccessPolicy, EndpointMode, Labels, NetworkSpec};
use crate::{AttachRequest, NetworkId, TaskId, Timestamp};

/// A running workload, as its node knows it from the previous epoch. The recovered state may be older
/// than the workload, its service and its networks.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Survivor {
    pub(crate) workload: SurvivingWorkload,
    pub(crate) created_at: Timestamp,
    /// Without the ingress network, whose addresses a workload does not see.
    pub(crate) networks: BTreeMap<NetworkId, NetworkSpec>,
    /// The policy of its service.
    pub(crate) access: AccessPolicy,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SurvivingWorkload {
    Attachment(AttachRequest),
    Task(Box<Task>, SurvivingService),
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct SurvivingService {
    pub(crate) name: String,
    pub(crate) labels: Labels,
    pub(crate) mode: EndpointMode,
    pub(crate) virtual_ips: Vec<VirtualIp>,
}

impl Survivor {
    /// The id of the task or attachment.
    pub const fn id(&self) -> TaskId {
        match &self.workload {
            SurvivingWorkload::Attachment(request) => request.id,
            SurvivingWorkload::Task(task, _) => task.id,
        }
    }

    /// The name of the task or attachment.
    pub fn name(&self) -> &str {
        match &self.workload {
            SurvivingWorkload::Attachment(request) => &request.name,
            SurvivingWorkload::Task(task, _) => &task.name,
        }
    }
}
