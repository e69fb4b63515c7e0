//! The connections to one swarm, which may be Docker's or ours.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use swarm_api::{
    ConfigView, NetworkView, NodeView, SecretView, ServiceView, SwarmView, SystemInfo, TaskView,
    VersionView,
};
use swarm_state::spec::NodeState;

use super::error::MigrateError;
use super::snapshot::Node;
use crate::api::{ApiError, Client, filters};
use crate::daemon_address::DaemonAddress;

pub(super) struct Swarm {
    pub(super) client: Client,
    pub(super) is_docker: bool,
    pub(super) is_manager: bool,
    /// The name of the host behind `client`.
    pub(super) host: String,
    pub(super) node_id: String,
    /// The hosts whose containers and images we can reach, by name.
    pub(super) engines: BTreeMap<String, Client>,
    /// The `[user@]host[:port]` of those that we reach over SSH.
    pub(super) logins: BTreeMap<String, String>,
}

/// What an update needs from any object.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Versioned<S> {
    version: VersionView,
    spec: S,
}

impl Swarm {
    pub(super) async fn connect(
        address: &DaemonAddress,
        others: &[DaemonAddress],
    ) -> Result<Self, MigrateError> {
        let is_docker = match Client::verified(address.clone()).get("/_ping").await {
            Ok(_) => false,
            Err(ApiError::ForeignEngine { .. }) => true,
            Err(error) => return Err(error.into()),
        };

        let client = Client::new(address.clone());
        let info: SystemInfo = client.get_as("/info").await?;
        let is_manager = info.swarm.control_available;
        if info.swarm.local_node_state != "active" || (!is_manager && !others.is_empty()) {
            return Err(MigrateError::NotManager {
                host: address.to_string(),
            });
        }

        let host = info.name.clone();
        let engines = BTreeMap::from([(host.clone(), client.clone())]);
        let mut swarm = Self {
            client,
            is_docker,
            is_manager,
            host,
            node_id: info.swarm.node_id,
            engines,
            logins: BTreeMap::new(),
        };
        for address in others {
            let client = Client::new(address.clone());
            let info: SystemInfo = client.get_as("/info").await?;
            let nodes = swarm.nodes().await?;
            let Some(node) = nodes.iter().find(|node| node.id == info.swarm.node_id) else {
                return Err(MigrateError::ForeignNode {
                    host: address.to_string(),
                });
            };
            swarm.engines.insert(node.host.clone(), client);
            if let DaemonAddress::Ssh(ssh) = address {
                swarm
                    .logins
                    .insert(node.host.clone(), ssh.authority.clone());
            }
        }
        Ok(swarm)
    }

    async fn list<T: DeserializeOwned>(
        &self,
        path: &str,
        filter: &[(&str, &str)],
    ) -> Result<Vec<T>, ApiError> {
        // Go sends some empty lists as `null`.
        let path = format!("{path}?{}", filters(filter));
        let list: Option<Vec<T>> = self.client.get_as(&path).await?;
        Ok(list.unwrap_or_default())
    }

    pub(super) async fn services(
        &self,
        filter: &[(&str, &str)],
    ) -> Result<Vec<ServiceView>, ApiError> {
        self.list("/services", filter).await
    }

    pub(super) async fn tasks(&self, filter: &[(&str, &str)]) -> Result<Vec<TaskView>, ApiError> {
        self.list("/tasks", filter).await
    }

    pub(super) async fn secrets(
        &self,
        filter: &[(&str, &str)],
    ) -> Result<Vec<SecretView>, ApiError> {
        self.list("/secrets", filter).await
    }

    pub(super) async fn configs(
        &self,
        filter: &[(&str, &str)],
    ) -> Result<Vec<ConfigView>, ApiError> {
        self.list("/configs", filter).await
    }

    pub(super) async fn settings(&self) -> Result<SwarmView, ApiError> {
        self.client.get_as("/swarm").await
    }

    pub(super) async fn networks(&self) -> Result<Vec<NetworkView>, ApiError> {
        self.list("/networks", &[("scope", "swarm")]).await
    }

    pub(super) async fn nodes(&self) -> Result<Vec<Node>, ApiError> {
        let nodes = self.list("/nodes", &[]).await?;
        Ok(nodes.iter().map(parse_node).collect())
    }

    /// Changes the specification of the swarm, a node or a service.
    pub(super) async fn update<S: Clone + DeserializeOwned + PartialEq + Serialize>(
        &self,
        path: &str,
        change: impl Fn(&mut S),
    ) -> Result<(), ApiError> {
        let mut attempts = 1..ATTEMPTS;
        loop {
            let object: Versioned<S> = self.client.get_as(path).await?;
            let mut spec = object.spec.clone();
            change(&mut spec);
            if spec == object.spec {
                return Ok(());
            }

            // A status report can change the version at any time, which is reported as an internal error.
            let version = object.version.index;
            match self
                .client
                .post(&format!("{path}/update?version={version}"), &spec)
                .await
            {
                Err(ApiError::Refused { status: 500, .. }) if attempts.next().is_some() => {
                    pause().await
                }
                result => return result.map(drop),
            }
        }
    }

    /// Whether a secret has this data, in base 64.
    ///
    /// The API never returns the data, but it rejects an update with other data as invalid. An update
    /// with the same data only fails on the outdated version that we send, so nothing is changed.
    pub(super) async fn secret_has(
        &self,
        secret: &SecretView,
        data: &str,
    ) -> Result<bool, ApiError> {
        let mut spec = secret.spec.clone();
        data.clone_into(&mut spec.data);

        let path = format!("/secrets/{}/update?version=0", secret.id);
        match self.client.post(&path, &spec).await {
            Err(ApiError::Refused { status: 400, .. }) => Ok(false),
            Err(ApiError::Refused { message, .. }) if message.contains("out of sequence") => {
                Ok(true)
            }
            result => result.map(|_| true),
        }
    }
}

/// Turns "not found" into `None`.
pub(super) fn found<T>(result: Result<T, ApiError>) -> Result<Option<T>, ApiError> {
    match result {
        Err(error) if error.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}

/// Waits between two polls or attempts.
pub(super) async fn pause() {
    tokio::time::sleep(Duration::from_millis(250)).await;
}

fn parse_node(node: &NodeView) -> Node {
    // Docker reports 0.0.0.0 as the status address of some managers.
    let manager = node.manager_status.as_ref();
    let (addr, port) = match manager.and_then(|manager| manager.addr.rsplit_once(':')) {
        Some((addr, port)) => (addr.trim_matches(['[', ']']), port.parse().ok()),
        None => (node.status.addr.as_str(), None),
    };
    Node {
        id: node.id.clone(),
        host: node.description.hostname.clone(),
        addr: addr.to_owned(),
        port: port.filter(|port| *port != 2377),
        is_ready: node.status.state == NodeState::Ready,
        spec: node.spec.clone(),
    }
}

pub(super) const ATTEMPTS: u32 = 10;
/// The number of pauses in 10 s, which is enough for a busy manager to allocate or schedule.
pub(super) const MANAGER_POLLS: u32 = 40;
/// The number of pauses in two minutes.
pub(super) const MAX_POLLS: u32 = 480;
