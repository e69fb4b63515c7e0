//! A service.

use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::Meta;
use crate::spec::{EndpointSpec, PortConfig, ServiceSpec, UpdateConfig, UpdateOrder, keywords};
use crate::{NetworkId, ServiceId, Timestamp};

/// A service.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Service {
    /// The service's id.
    pub id: ServiceId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The service's specification. Networks are given by their ids.
    pub spec: ServiceSpec,
    /// Index of the log entry that set `spec`.
    pub spec_version: u64,
    /// The service's previous specification, for rollbacks.
    pub previous_spec: Option<ServiceSpec>,
    /// The service's published ports and virtual IPs.
    pub endpoint: ServiceEndpoint,
    /// Progress of the last update.
    pub update_status: Option<UpdateStatus>,
    /// The last run, if the service is a job.
    pub job_status: Option<JobStatus>,
}

impl Service {
    /// The service's virtual IP in a network.
    pub fn virtual_ip(&self, network: NetworkId) -> Option<IpNet> {
        self.endpoint
            .virtual_ips
            .iter()
            .find(|vip| vip.network == network)
            .map(|vip| vip.addr)
    }

    /// Whether an update or rollback is paused because of failures, until the next update.
    pub fn is_paused(&self) -> bool {
        matches!(
            self.update_state(),
            Some(UpdateState::Paused | UpdateState::RollbackPaused)
        )
    }

    /// Whether a rollback has started and is neither completed nor paused.
    pub fn is_rollback_in_progress(&self) -> bool {
        self.update_state() == Some(UpdateState::RollbackStarted)
    }

    /// The number of the current run, if the service is a job.
    pub fn job_iteration(&self) -> Option<u64> {
        self.job_status.as_ref().map(|status| status.iteration)
    }

    /// Whether the last update is a rollback.
    pub fn is_rolling_back(&self) -> bool {
        matches!(
            self.update_state(),
            Some(
                UpdateState::RollbackStarted
                    | UpdateState::RollbackPaused
                    | UpdateState::RollbackCompleted
            )
        )
    }

    /// Whether an update or rollback has started and is neither completed nor paused.
    pub(crate) fn is_updating(&self) -> bool {
        matches!(
            self.update_state(),
            Some(UpdateState::Updating | UpdateState::RollbackStarted)
        )
    }

    /// Whether an update or rollback has started and is not completed. It may be paused.
    pub(crate) fn has_unfinished_update(&self) -> bool {
        !matches!(
            self.update_state(),
            None | Some(UpdateState::Completed | UpdateState::RollbackCompleted)
        )
    }

    /// The configuration that governs the current update or rollback.
    pub(crate) fn update_config(&self) -> UpdateConfig {
        let config = if self.is_rolling_back() {
            &self.spec.rollback_config
        } else {
            &self.spec.update_config
        };
        config.clone().unwrap_or_else(UpdateConfig::docker_default)
    }

    /// The order in which a task is replaced when it has to leave its node.
    pub(crate) fn move_order(&self) -> UpdateOrder {
        let config = self.spec.update_config.as_ref();
        config.map(UpdateConfig::order).unwrap_or_default()
    }

    /// The start of the last update or rollback.
    pub(crate) fn update_started_at(&self) -> Option<Timestamp> {
        self.update_status.as_ref()?.started_at
    }

    fn update_state(&self) -> Option<UpdateState> {
        self.update_status.as_ref().map(|status| status.state)
    }
}

/// The published ports and virtual IPs of a service.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct ServiceEndpoint {
    /// The specification.
    pub spec: EndpointSpec,
    /// The published ports, including the numbers allocated for ingress ports that the specification
    /// leaves open.
    pub ports: Vec<PortConfig>,
    /// One virtual IP per network and IP version; none with `dnsrr`.
    pub virtual_ips: Vec<VirtualIp>,
}

/// A virtual IP of a service.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct VirtualIp {
    /// The network.
    pub network: NetworkId,
    /// Address and prefix length.
    pub addr: IpNet,
}

/// The last run of a job. Each update of the service starts a new run.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct JobStatus {
    /// The number of the run, from 0.
    pub iteration: u64,
    /// When the run started.
    pub last_execution: Timestamp,
}

/// The progress of an update.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct UpdateStatus {
    /// The state.
    pub state: UpdateState,
    /// When the update started.
    pub started_at: Option<Timestamp>,
    /// When the update finished.
    pub completed_at: Option<Timestamp>,
    /// An explanation for users.
    pub message: String,
}

keywords! {
    /// The state of an update.
    UpdateState {
        /// Tasks are being replaced.
        Updating = "updating",
        /// Stopped because of failures.
        Paused = "paused",
        /// All tasks are replaced.
        Completed = "completed",
        /// Tasks of the previous specification replace the current ones.
        RollbackStarted = "rollback_started",
        /// The rollback is stopped because of failures.
        RollbackPaused = "rollback_paused",
        /// All tasks have the previous specification.
        RollbackCompleted = "rollback_completed",
    }
}

/// How long a task waits for an expected port that is not published. The wait is limited because a new version of the
/// application may no longer open that port.
pub(crate) const UNPUBLISHED_PORT_TIMEOUT: Duration = Duration::from_secs(30);
