//! Makes the containers of this host match the plan.
//!
//! Every step can be repeated, so the code that starts a container also repairs it after a restart of the
//! agent, the engine or the host.

use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    time::{Duration, Instant},
};

use bollard::models::{ContainerCreateBody, HostConfig};
use swarm_node::{AttachOptions, NetworkOptions, Node, ServiceOptions};
use tokio::time::sleep;
use tracing::warn;

use crate::{
    Result,
    engine::{Engine, labels},
    plan::{Plan, Spec},
};

const NETWORK: &str = "app";
/// Any image with a program that waits will do.
const PAUSE_IMAGE: &str = "busybox:latest";
const ROUND_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs until the node fails.
pub(crate) async fn run(node: &Node, plan: &Path) -> Result<()> {
    let mut failures = BTreeMap::new();
    loop {
        if let Err(error) = reconcile(node, plan, &mut failures).await {
            warn!("cannot apply the plan: {error:#}");
        }

        tokio::select! {
            () = sleep(ROUND_INTERVAL) => {}
            () = node.failed() => return Err("the node has failed; see the log".into()),
        }
    }
}

/// `failures` holds the time at which each container has last failed to start.
async fn reconcile(
    node: &Node,
    plan: &Path,
    failures: &mut BTreeMap<String, Instant>,
) -> Result<()> {
    let plan = Plan::load(plan)?;
    if let Err(error) = declare(node, &plan).await {
        warn!("cannot declare the network and its services: {error:#}");
    }

    let engine = Engine::connect().await?;
    for (name, spec) in engine.workloads().await? {
        if plan.containers.get(&name) != Some(&spec) {
            remove(node, &engine, &name).await?;
        }
    }

    failures.retain(|_, time| time.elapsed() < RETRY_INTERVAL);
    for (name, spec) in &plan.containers {
        if !failures.contains_key(name)
            && let Err(error) = start(node, &engine, name, spec).await
        {
            warn!(name, "cannot start a container: {error:#}");
            failures.insert(name.clone(), Instant::now());

            // A container that has run before may hold data, and the error may pass.
            if !engine.has_run(name).await? {
                remove(node, &engine, name).await?;
            }
        }
    }
    Ok(())
}

async fn declare(node: &Node, plan: &Plan) -> Result<()> {
    node.ensure_network(NetworkOptions::new(NETWORK).encrypted())
        .await?;
    for (name, service) in &plan.services {
        let mut options = ServiceOptions::new(name, NETWORK);
        for (&published, &target) in &service.ports {
            options = options.publish_tcp(published, target);
        }
        node.ensure_service(options).await?;
    }
    Ok(())
}

async fn start(node: &Node, engine: &Engine, name: &str, spec: &Spec) -> Result<()> {
    // Docker ties the application to the ID of its pause container, so it cannot use a new one.
    let pause = pause_name(name);
    if !engine.has_run(&pause).await? {
        remove(node, engine, name).await?;
    }

    engine.run(&pause, pause_container(name, spec)).await?;
    let netns = engine.netns(&pause).await?;
    let netns = netns.ok_or("the pause container has exited")?;

    // A successor may get the same name, but never the same ID.
    let id = engine.id(&pause).await?;
    let id = id.ok_or("the pause container is gone")?;
    let mut options = AttachOptions::namespace(name, &netns, NETWORK);
    options.owner = Some(id);

    // The attachment outlives a crash of the application, but its listening sockets do not.
    if let Some(service) = &spec.service {
        options = options.member_of(service).follow_sockets();
    }
    node.attach(options).await?;

    // If the pause container has restarted, the application is still in its former namespace.
    if let Some(current) = engine.netns(name).await?
        && fs::read_link(current)? != fs::read_link(netns)?
    {
        engine.stop(name).await?;
    }
    engine.run(name, app_container(name, spec)).await
}

fn pause_container(name: &str, spec: &Spec) -> ContainerCreateBody {
    ContainerCreateBody {
        image: Some(PAUSE_IMAGE.into()),
        cmd: Some(vec!["sleep".into(), "inf".into()]),
        hostname: Some(name.into()),
        labels: Some(labels(name, spec)),
        host_config: Some(HostConfig {
            // A Docker bridge works too, but its traffic would bypass access policies.
            network_mode: Some("none".into()),
            dns: Some(vec!["127.0.0.11".into()]),
            dns_options: Some(vec!["ndots:0".into()]),
            ..HostConfig::default()
        }),
        ..ContainerCreateBody::default()
    }
}

fn app_container(name: &str, spec: &Spec) -> ContainerCreateBody {
    ContainerCreateBody {
        image: Some(spec.image.clone()),
        cmd: spec.command.clone(),
        labels: Some(labels(name, spec)),
        host_config: Some(HostConfig {
            network_mode: Some(format!("container:{}", pause_name(name))),
            ..HostConfig::default()
        }),
        ..ContainerCreateBody::default()
    }
}

/// Removes whatever exists of a workload. The pause container goes last, so that an interrupted removal is found again.
async fn remove(node: &Node, engine: &Engine, name: &str) -> Result<()> {
    // If the pause container is gone, the node removes its attachment automatically.
    let pause = pause_name(name);
    let owner = engine.id(&pause).await?;
    let attachment = node
        .attachments()
        .into_iter()
        .find(|attachment| Some(&attachment.owner) == owner.as_ref());

    // A host that has not confirmed may still send connections. That must not block the stop.
    if let Some(attachment) = &attachment
        && let Err(error) = attachment.drain(DRAIN_TIMEOUT).await
    {
        warn!(name, "stopping a container that is not drained: {error:#}");
    }

    engine.stop(name).await?;
    engine.remove(name).await?;
    if let Some(owner) = &owner {
        node.detach(owner, NETWORK).await?;
    }
    engine.remove(&pause).await
}

fn pause_name(name: &str) -> String {
    format!("{name}-pause")
}
