//! Runs the jobs that are placed on this host, and reports on them.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::{collections::BTreeMap, time::Duration};

use swarm_node::store::{Batch, KeyValue};
use swarm_node::{AttachOptions, Attachment, Node};
use tokio::process::Command;

use crate::Result;
use crate::state::{JOBS, Job, State, reports};

pub(crate) async fn run(node: &Node) -> Result<()> {
    let mut state = State::new(node);
    loop {
        state.refresh().await?;
        if let Err(error) = reconcile(node, &state).await {
            eprintln!("cannot update this host: {error:#}");
        }
    }
}

async fn reconcile(node: &Node, state: &State) -> Result<()> {
    let me = node.status().id.ok_or("the node is not active")?;
    let jobs: BTreeMap<&str, &KeyValue> = state
        .list(JOBS)
        .filter(|(name, _)| state.host_of(name) == Some(me))
        .collect();

    for attachment in node.attachments() {
        if !jobs.values().any(|job| owner(job) == attachment.owner) {
            stop(&attachment).await?;
        }
    }

    // One broken job must not hold up the others, so its error becomes its report.
    let prefix = reports(me);
    let mut batch = Batch::new();
    for (name, job) in &jobs {
        let report = match start(node, name, job).await {
            Ok(attachment) => format!("running at {:?}", attachment.addresses),
            Err(error) => format!("failed: {error:#}"),
        };
        if state.get(&prefix, name) != Some(report.as_str()) {
            batch = batch.put(format!("{prefix}{name}"), report);
        }
    }

    // A job that failed, or that was moved during a power cut, has left files but no attachment.
    for (name, report) in state.list(&prefix) {
        if !jobs.contains_key(name) {
            runtime(&["remove", name]).await?;
            batch = batch.delete(&report.key);
        }
    }

    if !batch.is_empty() {
        node.store().commit(batch).await?;
    }
    Ok(())
}

/// Every step is idempotent, so this also adopts a running job and restarts one that has exited.
async fn start(node: &Node, name: &str, entry: &KeyValue) -> Result<Attachment> {
    let job: Job = serde_json::from_slice(&entry.value)?;
    let network = job.network.as_str();

    let mut options = match runtime(&["create", name]).await?.trim() {
        path if path.starts_with('/') => AttachOptions::namespace(name, path, network),
        tap => AttachOptions::tap(name, tap, network),
    };
    if name.starts_with("web-") {
        options = options.member_of("web");
    }
    options.owner = Some(owner(entry));
    let attachment = node.attach(options).await?;

    let settings = serde_json::to_string(attachment.status())?;
    let mut args = vec!["start", name, settings.as_str()];
    args.extend(job.command.iter().map(String::as_str));
    runtime(&args).await?;

    // This is the place for a health check.
    attachment.set_ready(true).await?;
    Ok(attachment)
}

async fn stop(attachment: &Attachment) -> Result<()> {
    // A host that does not confirm must not keep the job alive.
    let name = attachment.options.name.as_str();
    if let Err(error) = attachment.drain(Duration::from_secs(10)).await {
        eprintln!("{name}: {error:#}");
    }

    runtime(&["remove", name]).await?;
    Ok(attachment.detach().await?)
}

/// Identifies one version of a job, so that changing it replaces its program. The revision would not do,
/// because it also changes when a write is repeated or the cluster is recovered.
fn owner(job: &KeyValue) -> String {
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&job.value);
    format!("{}@{hash:x}", job.key)
}

/// Calls the script that stands in for a container runtime or a hypervisor, and returns its output.
async fn runtime(args: &[&str]) -> Result<String> {
    let output = Command::new("sh")
        .args(["-c", include_str!("runtime.sh"), "runtime"])
        .args(args)
        .output()
        .await?;
    if !output.status.success() {
        return Err(String::from_utf8(output.stderr)?.trim().into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
