//! What writes to the store cost a reverse proxy that only follows the workloads.

use std::net::IpAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use overlay_linux::netns::NetNs;
use swarm_client::{clock, out, system_error::Context as _};
use swarm_node::AttachOptions;
use tokio::time::sleep;

use super::cluster::{Cluster, MANAGERS, ask};
use super::{Comparison, StoreArgs, node::Order};
use crate::error::BenchError;
use crate::managers::host::ManagerHost;
use crate::rows::Row;

pub(super) async fn measure(dir: &Path, plan: &StoreArgs) -> Result<Vec<Row>, BenchError> {
    // Mount the namespaces before the programs start, so that they see them.
    let mut workloads = Vec::new();
    for number in 0..plan.workloads {
        let name = format!("web-{number}");
        let path = dir.join(&name);
        let netns = NetNs::create().context("create a network namespace")?;
        netns.pin(&path).context("mount a network namespace")?;
        workloads.push(AttachOptions::namespace(name, path, "app"));
    }

    let cluster = Cluster::start(dir, "proxy", MANAGERS + 1).await?;
    let proxy = cluster.hosts.last().expect("a cluster has a host");
    for options in workloads {
        ask::<IpAddr>(cluster.first(), Order::Attach(Box::new(options))).await?;
    }
    ask::<()>(proxy, Order::Subscribe(plan.workloads)).await?;
    sleep(Duration::from_secs(3)).await; // for the catalog and the last reports of readiness

    let mut traffic = Comparison::default();
    for round in 1..=plan.rounds {
        out::stderr_line(format_args!("proxy, round {round} of {}", plan.rounds));
        traffic
            .measured
            .push(rate(proxy, Some(cluster.first()), plan).await?);
        traffic.baseline.push(rate(proxy, None, plan).await?);
    }
    Ok(traffic.rows("proxy_traffic", "idle", "bytes per second"))
}

/// Returns the bytes per second from the leader to the proxy, while `writer` reports twice a second.
async fn rate(
    proxy: &ManagerHost,
    writer: Option<&ManagerHost>,
    plan: &StoreArgs,
) -> Result<f64, BenchError> {
    let before = received_from_leader(proxy)?;
    let begin = clock::now();
    for _ in 0..plan.idle * 2 {
        if let Some(writer) = writer {
            ask::<()>(writer, Order::Report).await?;
        }
        sleep(Duration::from_millis(500)).await;
    }
    Ok((received_from_leader(proxy)? - before) / begin.elapsed().as_secs_f64())
}

/// Leaves out gossip and probes, which would hide the difference.
fn received_from_leader(proxy: &ManagerHost) -> Result<f64, BenchError> {
    let list = || Command::new("ss").args(["-Htin", "dport = 2377"]).output();
    let sockets = proxy.host.run(list).context("enter a host")?;
    let bytes = String::from_utf8_lossy(&sockets.context("run ss")?.stdout)
        .split_whitespace()
        .filter_map(|word| word.strip_prefix("bytes_received:")?.parse::<f64>().ok())
        .sum();
    Ok(bytes)
}
