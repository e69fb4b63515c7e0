//! The specification of the cluster.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::lenient::{is_default, nullable};
use super::{Driver, Extra, Labels, Nanos};
use crate::api_objects;

/// The body of `POST /swarm/update`, and a part of `POST /swarm/init`. Zero and absent mean
/// Docker's default.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct SwarmSpec {
    /// Always `default`.
    #[serde(deserialize_with = "nullable")]
    pub name: String,
    /// Labels.
    #[serde(deserialize_with = "nullable")]
    pub labels: Labels,
    /// Settings for ended tasks.
    #[serde(deserialize_with = "nullable")]
    pub orchestration: Orchestration,
    /// Settings of the Raft log.
    #[serde(deserialize_with = "nullable")]
    pub raft: RaftSpec,
    /// Heartbeats of workers.
    #[serde(deserialize_with = "nullable")]
    pub dispatcher: Dispatcher,
    /// Certificates.
    #[serde(rename = "CAConfig", deserialize_with = "nullable")]
    pub ca_config: CaConfig,
    /// Defaults for tasks, which the API rejects as unsupported.
    #[serde(deserialize_with = "nullable")]
    pub task_defaults: TaskDefaults,
    /// Encryption of the managers' keys on disk.
    #[serde(deserialize_with = "nullable")]
    pub encryption_config: EncryptionConfig,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

impl super::Field for SwarmSpec {}

impl SwarmSpec {
    /// Replaces absent and zero values by Docker's defaults.
    #[must_use]
    pub fn with_defaults(mut self) -> Self {
        if self.name.is_empty() {
            self.name = "default".to_owned();
        }
        self.orchestration
            .task_history_retention_limit
            .get_or_insert(5);

        or_default(&mut self.raft.snapshot_interval, 10_000);
        self.raft.keep_old_snapshots.get_or_insert(0);
        or_default(&mut self.raft.log_entries_for_slow_followers, 500);
        or_default(&mut self.raft.election_tick, 10);
        or_default(&mut self.raft.heartbeat_tick, 1);

        or_default(
            &mut self.dispatcher.heartbeat_period,
            Dispatcher::DEFAULT_PERIOD,
        );
        or_default(
            &mut self.ca_config.node_cert_expiry,
            Nanos::from_secs(90 * 24 * 3600),
        );
        self
    }

    /// The validity of new certificates of nodes.
    pub fn certificate_lifetime(&self) -> Duration {
        let lifetime = self.ca_config.node_cert_expiry.duration();
        if lifetime.is_zero() {
            DEFAULT_CERTIFICATE_LIFETIME
        } else {
            lifetime
        }
    }

    /// How many finished tasks are kept per slot, or `None` if there is no limit.
    pub fn history_limit(&self) -> Option<usize> {
        usize::try_from(self.orchestration.task_history_retention_limit.unwrap_or(5)).ok()
    }
}

/// Settings for ended tasks.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Orchestration {
    /// How many finished tasks are kept per slot. Defaults to 5; a negative value keeps all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task_history_retention_limit: Option<i64>,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

/// Settings of the Raft log.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RaftSpec {
    /// The number of log entries between snapshots, 10,000 by default. A large state is snapshotted
    /// less often, and 16 MiB of entries can trigger a snapshot earlier.
    #[serde(deserialize_with = "nullable")]
    pub snapshot_interval: u64,
    /// How many old snapshots are kept. The API accepts only Docker's default of 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_old_snapshots: Option<u64>,
    /// Entries kept for slow followers. Defaults to 500, as in Docker.
    #[serde(deserialize_with = "nullable")]
    pub log_entries_for_slow_followers: u64,
    /// The election timeout in ticks. The API accepts only Docker's default of 10.
    #[serde(deserialize_with = "nullable")]
    pub election_tick: i64,
    /// The heartbeat interval in ticks. The API accepts only Docker's default of 1.
    #[serde(deserialize_with = "nullable")]
    pub heartbeat_tick: i64,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

/// Heartbeats of workers.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Dispatcher {
    /// A node is declared down after three periods of silence. Unless the period is raised above the
    /// default of 5 s, that happens sooner if gossip finds the node dead. The actual heartbeats are
    /// always sent every 0.5 s.
    #[serde(deserialize_with = "nullable")]
    pub heartbeat_period: Nanos,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Dispatcher {
    /// The default of [`heartbeat_period`](Self::heartbeat_period).
    pub const DEFAULT_PERIOD: Nanos = Nanos::from_secs(5);
    /// A node is down after missing this many heartbeat periods, even if its host responds. The same as in
    /// SwarmKit.
    pub(crate) const MISSED_PERIODS: u32 = 3;
}

/// Certificates.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CaConfig {
    /// Validity of a node's certificate. Defaults to 90 days, as in Docker.
    #[serde(deserialize_with = "nullable")]
    pub node_cert_expiry: Nanos,
    /// Each new value requests a new certificate authority.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub force_rotate: u64,
    /// External certificate authorities, which are not supported.
    #[serde(
        rename = "ExternalCAs",
        deserialize_with = "nullable",
        skip_serializing_if = "is_default"
    )]
    pub external_cas: Vec<Extra>,
    /// The user's own root certificate, which is not supported.
    #[serde(
        rename = "SigningCACert",
        deserialize_with = "nullable",
        skip_serializing_if = "is_default"
    )]
    pub signing_ca_cert: String,
    /// The key of that certificate.
    #[serde(
        rename = "SigningCAKey",
        deserialize_with = "nullable",
        skip_serializing_if = "is_default"
    )]
    pub signing_ca_key: String,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

/// Encryption of the managers' keys on disk.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct EncryptionConfig {
    /// Whether a restarted manager needs the unlock key.
    #[serde(deserialize_with = "nullable")]
    pub auto_lock_managers: bool,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

api_objects! {
    /// Defaults for the tasks of all services.
    pub struct TaskDefaults {
        log_driver: Driver = "LogDriver",
    }
}

/// 90 days, as in Docker.
const DEFAULT_CERTIFICATE_LIFETIME: Duration = Duration::from_secs(90 * 24 * 3600);

fn or_default<T: Default + PartialEq>(value: &mut T, default: T) {
    if *value == T::default() {
        *value = default;
    }
}
