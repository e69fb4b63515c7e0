//! An orchestrator with its own placement and runtime. `docs/embedding.md` says how to run it.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::{env, error::Error, fs, net::IpAddr, process, time::Duration};

use swarm_node::{AttachOptions, ClusterOptions, NetworkOptions, Node, Role, ServiceOptions};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let node = Node::builder("data").start().await?;
    if let Some(ticket) = env::args().nth(1) {
        node.join(&ticket.parse()?).await?;
    } else {
        node.init(ClusterOptions::default()).await?;
        for network in ["app", "batch"].map(NetworkOptions::new) {
            node.ensure_network(network.encrypted()).await?;
        }
        let web = ServiceOptions::new("web", "app").publish_tcp(8080, 80);
        node.ensure_service(web.publish_udp(8080, 80)).await?;
        fs::write("ticket", node.ticket(Role::Worker).await?.to_string())?;
    }

    loop {
        tokio::time::sleep(Duration::from_millis(500)).await;
        let Ok(peers) = node.peers() else { continue };
        let hosts: Vec<IpAddr> = peers
            .iter()
            .filter(|peer| peer.is_up)
            .filter_map(|peer| peer.addr)
            .collect();

        let outcome = run_jobs(&node, &hosts).await;
        fs::write("status", format!("{} hosts: {outcome:?}\n", hosts.len()))?;
    }
}

/// Places jobs by rendezvous hashing, so that when a host fails only its own jobs move.
async fn run_jobs(node: &Node, hosts: &[IpAddr]) -> Result<(), Box<dyn Error>> {
    let hasher = BuildHasherDefault::<DefaultHasher>::new();
    let mut unwanted = node.attachments();

    for job in fs::read_to_string("jobs")?.lines() {
        let (name, network) = job.split_once(' ').ok_or("a job is: NAME NETWORK")?;
        let host = hosts
            .iter()
            .max_by_key(|host| hasher.hash_one((host, name)));
        if host.copied() != node.status().addr {
            continue;
        }
        unwanted.retain(|attachment| attachment.owner != name || attachment.network != network);

        // Every step is idempotent, so the same code also recovers from a crash.
        let mut options = match runtime(&["create", name])?.trim() {
            path if path.starts_with('/') => AttachOptions::namespace(name, path, network),
            tap => AttachOptions::tap(name, tap, network),
        };
        options.service = name.starts_with("web-").then(|| "web".to_owned());
        let attachment = node.attach(options).await?;
        runtime(&["start", name, &serde_json::to_string(attachment.status())?])?;
        attachment.set_ready(true).await?;
    }

    for attachment in unwanted {
        attachment.drain(Duration::from_secs(10)).await?;
        runtime(&["remove", &attachment.owner])?;
        attachment.detach().await?;
    }
    Ok(())
}

/// Calls the program that runs containers and virtual machines, and returns its output.
fn runtime(args: &[&str]) -> Result<String, Box<dyn Error>> {
    let output = process::Command::new("./runtime").args(args).output()?;
    if !output.status.success() {
        return Err(String::from_utf8(output.stderr)?.into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
