//! The connections to one swarm, which may be Docker's or ours.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use super::error::MigrateError;
use super::json::{at, set};
use super::snapshot::Node;
use crate::api::{ApiError, Client, filters, items, number, text};
use crate::daemon_address::DaemonAddress;

pub(super) struct Swarm {
    pub(super) client: Client,
    pub(super) is_docker: bool,
    pub(super) is_manager: bool,
    /// The name of the host behind `client`.
    pub(super) host: String,
    /// The hosts whose containers and images we can reach, by name.
    pub(super) engines: BTreeMap<String, Client>,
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
        let info = client.get("/info").await?;
        let is_manager = at(&info, "/Swarm/ControlAvailable") == true;
        if text(&info, "/Swarm/LocalNodeState") != "active" || (!is_manager && !others.is_empty()) {
            return Err(MigrateError::NotManager {
                host: address.to_string(),
            });
        }

        let host = text(&info, "/Name").to_owned();
        let engines = BTreeMap::from([(host.clone(), client.clone())]);
        let mut swarm = Self {
            client,
            is_docker,
            is_manager,
            host,
            engines,
        };
        for address in others {
            let client = Client::new(address.clone());
            let info = client.get("/info").await?;
            let nodes = swarm.nodes().await?;
            let Some(node) = nodes
                .iter()
                .find(|node| node.id == text(&info, "/Swarm/NodeID"))
            else {
                return Err(MigrateError::ForeignNode {
                    host: address.to_string(),
                });
            };
            swarm.engines.insert(node.host.clone(), client);
        }
        Ok(swarm)
    }

    pub(super) async fn list(
        &self,
        path: &str,
        filter: &[(&str, &str)],
    ) -> Result<Vec<Value>, ApiError> {
        let list = self
            .client
            .get(&format!("{path}?{}", filters(filter)))
            .await?;
        Ok(items(&list, "").to_vec())
    }

    pub(super) async fn networks(&self) -> Result<Vec<Value>, ApiError> {
        self.list("/networks", &[("scope", "swarm")]).await
    }

    pub(super) async fn nodes(&self) -> Result<Vec<Node>, ApiError> {
        let nodes = self.list("/nodes", &[]).await?;
        Ok(nodes.iter().map(parse_node).collect())
    }

    /// Changes the specification of the swarm, a node or a service.
    pub(super) async fn update(
        &self,
        path: &str,
        change: impl Fn(&mut Value),
    ) -> Result<(), ApiError> {
        let mut attempts = 1..ATTEMPTS;
        loop {
            let object = self.client.get(path).await?;
            let mut spec = at(&object, "/Spec").clone();
            change(&mut spec);
            if spec == *at(&object, "/Spec") {
                return Ok(());
            }

            // A status report can change the version at any time, which is reported as an internal error.
            let version = number(&object, "/Version/Index");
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
    pub(super) async fn secret_has(&self, secret: &Value, data: &str) -> Result<bool, ApiError> {
        let mut spec = at(secret, "/Spec").clone();
        set(&mut spec, "/Data", data);

        let path = format!("/secrets/{}/update?version=0", text(secret, "/ID"));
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

fn parse_node(node: &Value) -> Node {
    // Docker reports 0.0.0.0 as the status address of some managers.
    let addr = match text(node, "/ManagerStatus/Addr").rsplit_once(':') {
        Some((addr, _port)) => addr.trim_matches(['[', ']']),
        None => text(node, "/Status/Addr"),
    };
    Node {
        id: text(node, "/ID").to_owned(),
        host: text(node, "/Description/Hostname").to_owned(),
        addr: addr.to_owned(),
        is_ready: text(node, "/Status/State") == "ready",
        spec: at(node, "/Spec").clone(),
    }
}

pub(super) const ATTEMPTS: u32 = 10;
/// The number of pauses in 10 s, which is enough for a busy manager to allocate or schedule.
pub(super) const MANAGER_POLLS: u32 = 40;
/// The number of pauses in two minutes.
pub(super) const MAX_POLLS: u32 = 480;
