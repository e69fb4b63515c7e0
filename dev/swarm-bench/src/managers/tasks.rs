//! The costs of many services: `service create`, memory, restart.

use std::path::Path;
use std::time::Duration;

use overlay_lab::Lab;
use swarm_client::api::filters;
use swarm_client::system_error::Context as _;
use swarm_client::{clock, out};
use swarm_demo::{DemoError, wait_until};

use super::host::ManagerHost;
use super::load::{Connection, post};
use crate::error::BenchError;
use crate::json::items;
use crate::rows::{Row, format_number};

/// Creates services with ten pending tasks each, and restarts the manager.
///
/// # Errors
///
/// The daemon did not start, or a request failed.
pub(super) async fn measure(dir: &Path, services: u32) -> Result<Vec<Row>, BenchError> {
    let mut lab = Lab::new().map_err(DemoError::from)?;
    let mut manager = ManagerHost::start(&mut lab, dir, 2).await?;
    manager.init_swarm().await?;
    let before = manager.memory();
    let sample = SAMPLE.min(services.div_ceil(2));
    let first = create(&manager, 0, sample).await?;
    create(&manager, sample, services - sample).await?;
    wait_for_tasks(&manager, services - sample).await?;
    let last = create(&manager, services - sample, services).await?;
    wait_for_tasks(&manager, services).await?;
    let tasks = f64::from(services * REPLICAS);
    let memory = (manager.memory() - before) / tasks / 1024.0;
    out::stderr_line(format_args!(
        "{tasks} tasks: {} KiB per task",
        format_number(memory)
    ));
    let mut restarts = Vec::new();
    for number in 0..RESTARTS {
        manager.kill_daemon();
        let begin = clock::now();
        manager.start_daemon()?;
        let request = post(
            "/v1.41/configs/create",
            &format!(r#"{{"Name":"restart{number}","Data":""}}"#),
        );
        wait_until("the daemon stores a write", RESTART_TIMEOUT, async || {
            let answer = async {
                Connection::open(&manager.socket())
                    .await?
                    .exchange(&request)
                    .await
            };
            answer.await.map_err(|error| error.to_string())
        })
        .await?;
        restarts.push(begin.elapsed().as_secs_f64());
        wait_for_tasks(&manager, services).await?;
    }
    let rows = [
        Row::new("service_create/first", first, "ms"),
        Row::new("service_create/last", last, "ms"),
        Row::new("manager/memory_per_task", vec![memory], "KiB"),
        Row::new("manager/restart", restarts, "s"),
    ];
    Ok(rows.into_iter().flatten().collect())
}

/// Creates the services `from..to` one after another. Returns the time of each request in
/// milliseconds.
async fn create(manager: &ManagerHost, from: u32, to: u32) -> Result<Vec<f64>, BenchError> {
    let mut connection = Connection::open(&manager.socket())
        .await
        .context("connect to the manager")?;

    let mut times = Vec::new();
    for number in from..to {
        let begin = clock::now();
        connection
            .exchange(&create_service(number))
            .await
            .context("create a service")?;
        times.push(begin.elapsed().as_secs_f64() * 1e3);
    }
    Ok(times)
}

/// Waits until all tasks of the first `services` services exist.
async fn wait_for_tasks(manager: &ManagerHost, services: u32) -> Result<(), BenchError> {
    let name = format!("service{}", services.saturating_sub(1));
    let client = manager.client();
    let path = format!("/tasks?{}", filters(&[("service", &name)]));
    wait_until("all tasks exist", TASKS_TIMEOUT, async || {
        let tasks = client.get(&path).await.map_err(|error| error.to_string())?;
        let count = items(&tasks, "").len();
        if u32::try_from(count) == Ok(REPLICAS) {
            Ok(())
        } else {
            Err(format!("{count} of {name}"))
        }
    })
    .await?;
    Ok(())
}

/// No node can run its tasks.
fn create_service(number: u32) -> String {
    let body = format!(
        r#"{{"Name":"service{number}","Labels":{{}},"TaskTemplate":{{"ContainerSpec":{{"Image":"hello","Env":["NUMBER={number}"],"Init":false,"DNSConfig":{{}}}},"Resources":{{"Limits":{{}},"Reservations":{{}}}},"Placement":{{"Constraints":["node.labels.none==1"]}},"ForceUpdate":0}},"Mode":{{"Replicated":{{"Replicas":{REPLICAS}}}}},"EndpointSpec":{{"Mode":"vip"}}}}"#
    );
    post("/v1.41/services/create", &body)
}

/// Tasks of each service.
const REPLICAS: u32 = 10;
/// Number of the first and of the last services whose creation is measured.
const SAMPLE: u32 = 20;
const RESTARTS: u32 = 3;
const RESTART_TIMEOUT: Duration = Duration::from_secs(300);
const TASKS_TIMEOUT: Duration = Duration::from_secs(900);
