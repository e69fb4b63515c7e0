//! Services and networks for the benchmarks that count costs.

use std::time::Duration;

use serde_json::{Value, json};
use swarm_client::api::Client;
use swarm_demo::wait_until;
use tokio::time::sleep;

use crate::error::BenchError;
use crate::json::items;
use crate::managers::host::{START_TIMEOUT, api_error};

pub(crate) async fn create_network(api: &Client, name: &str) -> Result<(), BenchError> {
    let network = json!({"Name": name, "Driver": "overlay", "Attachable": true});
    let created = api.post("/networks/create", &network).await;
    created.map(drop).map_err(api_error("network create"))
}

/// Creates a service of the built-in web server, and waits until its tasks run.
pub(crate) async fn run_service(
    api: &Client,
    name: &str,
    network: &str,
    replicas: usize,
    published: Option<u16>,
) -> Result<(), BenchError> {
    let ports = published.map(|port| json!({"TargetPort": 8080, "PublishedPort": port}));
    let service = json!({
        "Name": name,
        "TaskTemplate": {"ContainerSpec": {"Image": "hello"}, "Networks": [{"Target": network}]},
        "Mode": {"Replicated": {"Replicas": replicas}},
        "EndpointSpec": {"Ports": Vec::from_iter(ports)},
    });
    let created = api.post("/services/create", &service).await;
    created.map_err(api_error("service create"))?;
    wait_for_tasks(api, name, replicas).await
}

pub(crate) async fn wait_for_tasks(
    api: &Client,
    name: &str,
    replicas: usize,
) -> Result<(), BenchError> {
    // Asking a large swarm more often would take a noticeable share of the leader's time.
    let pause = Duration::from_millis(replicas.min(200) as u64);
    wait_until("the tasks run", START_TIMEOUT * 5, async || {
        sleep(pause).await;
        let services = api.get("/services?status=true").await;
        let services = services.map_err(|error| error.to_string())?;
        let service = items(&services, "")
            .iter()
            .find(|service| service.pointer("/Spec/Name") == Some(&json!(name)));
        let running = service.and_then(|service| service.pointer("/ServiceStatus/RunningTasks"));
        match running.and_then(Value::as_u64).unwrap_or(0) {
            running if running == replicas as u64 => Ok(()),
            running => Err(format!("{running} of {replicas} run")),
        }
    })
    .await?;
    Ok(())
}

pub(crate) async fn remove_service(api: &Client, name: &str) -> Result<(), BenchError> {
    let removed = api.delete(&format!("/services/{name}")).await;
    removed.map_err(api_error("service rm"))
}
