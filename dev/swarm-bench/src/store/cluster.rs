//! Hosts that run the program under test.

use std::path::Path;

use overlay_lab::Lab;
use serde::de::DeserializeOwned;
use serde_json::json;
use swarm_client::system_error::Context as _;
use swarm_demo::{DemoError, wait_until};
use swarm_node::Role;
use test_cluster::{Isolation, SubprocessNode};
use tokio::time::timeout;

use super::node::Order;
use crate::error::BenchError;
use crate::managers::host::{ManagerHost, START_TIMEOUT};
use crate::process::own_program;

pub(super) const MANAGERS: u8 = 3;

pub(super) struct Cluster {
    /// The managers come first.
    pub(super) hosts: Vec<ManagerHost>,
    pub(super) lab: Lab,
}

impl Cluster {
    pub(super) async fn start(dir: &Path, name: &str, size: u8) -> Result<Self, BenchError> {
        let mut lab = Lab::new().map_err(DemoError::from)?;
        let mut hosts = Vec::new();
        for number in 0..size {
            let name = format!("{name}{number}");
            let addr = [192, 168, 99, 10 + number].into();
            let mut host: ManagerHost =
                SubprocessNode::boot(&mut lab, dir, &name, addr, Isolation::Network)
                    .context("add a host")?
                    .into();
            start_program(&mut host)?;

            let role = if number < MANAGERS {
                Role::Manager
            } else {
                Role::Worker
            };
            let order = match hosts.first() {
                Some(first) => Order::Join(ask(first, Order::Ticket(role)).await?),
                None => Order::Init,
            };
            ask::<()>(&host, order).await?;
            hosts.push(host);
        }
        Ok(Self { hosts, lab })
    }

    pub(super) fn first(&self) -> &ManagerHost {
        self.hosts.first().expect("a cluster has a host")
    }
}

pub(crate) fn start_program(host: &mut ManagerHost) -> Result<(), BenchError> {
    let mut command = own_program();
    command
        .arg("store-node")
        .arg(host.dir.join("data"))
        .arg(host.socket());
    Ok(host.spawn_daemon(command).context("start a node")?)
}

/// Repeats an order until it succeeds.
pub(crate) async fn ask<T: DeserializeOwned>(
    host: &ManagerHost,
    order: Order,
) -> Result<T, BenchError> {
    let (answer, _) = wait_until("a node answers", START_TIMEOUT, async || {
        timeout(START_TIMEOUT, host.client().post("/order", &json!(order)))
            .await
            .map_err(|_| format!("{order:?} hangs"))?
            .map_err(|error| format!("{error}\n{}", host.log()))
    })
    .await?;
    serde_json::from_value(answer).map_err(|error| BenchError::program("store-node", error))
}
