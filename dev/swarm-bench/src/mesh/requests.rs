//! Requests per second through the routing mesh and over the paths that it is compared with.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use overlay_linux::netns::NetNs;
use swarm_client::out;
use swarm_demo::{Cluster, wait_until};

use super::create_service;
use super::masquerade::MasqueradeHosts;
use crate::error::BenchError;
use crate::load::{CONNECT_TIMEOUT, Received};
use crate::measure::{format_number, parse_result};
use crate::process::{PipedProcess, own_program};
use crate::rows::{RATIO, Row};

/// A way from the client to a server.
#[derive(Clone, Copy, Debug)]
struct NetworkPath {
    name: &'static str,
    to: SocketAddr,
}

/// The results of each round by path and test.
type Samples = BTreeMap<(&'static str, &'static str), Vec<f64>>;

/// Measures all paths in each round, then the routing mesh alone for `soak` seconds.
///
/// # Errors
///
/// The service or the hosts did not start, or a request failed.
pub(super) async fn measure(
    cluster: &Cluster,
    rounds: u32,
    seconds: f64,
    soak: u16,
) -> Result<Vec<Row>, BenchError> {
    let [_, backend, ingress] = cluster.nodes.as_slice() else {
        return Err(BenchError::Testbed {
            report: "the swarm needs three nodes".to_owned(),
        });
    };

    let constraint = format!("node.hostname=={}", backend.node.name);
    create_service(cluster, "web", PORT, &[&constraint], &[]).await?;
    let hosts = MasqueradeHosts::start(cluster, PORT)?;
    let mut paths = [
        NetworkPath {
            name: "mesh",
            to: (ingress.node.addr, PORT).into(),
        },
        NetworkPath {
            name: "masquerade",
            to: hosts.address,
        },
        NetworkPath {
            name: "direct",
            to: (backend.node.addr, PORT).into(),
        },
    ];

    let client = cluster.client.netns();
    for path in paths {
        wait_until("requests are answered", CONNECT_TIMEOUT, async || {
            // The client prints why it failed.
            let log = Some(Path::new("/dev/null"));
            run_client(client, path, 0.01, false, log)
                .map(drop)
                .map_err(|error| error.to_string())
        })
        .await?;
    }

    let mut samples = Samples::new();
    for round in 1..=rounds {
        let mut line = format!("round {round} of {rounds}");
        for (test, reconnect) in TESTS {
            for path in paths {
                let rate = run_client(client, path, seconds, reconnect, None)?;
                samples.entry((path.name, test)).or_default().push(rate);
                line += &format!("   {}/{test} {}", path.name, format_number(rate));
            }
        }
        out::stderr_line(line);
        paths.rotate_left(1); // no path is always measured first
    }

    let mut rows = rows(&samples);
    if soak > 0 {
        rows.extend(super::soak::measure(
            client,
            ingress.netns(),
            (ingress.node.addr, PORT).into(),
            soak,
        )?);
    }
    Ok(rows)
}

/// Returns the answers per second.
fn run_client(
    netns: &NetNs,
    path: NetworkPath,
    seconds: f64,
    reconnect: bool,
    log: Option<&Path>,
) -> Result<f64, BenchError> {
    let mut command = own_program();
    command.args([
        "bench-load",
        "request",
        &path.to.to_string(),
        "--seconds",
        &seconds.to_string(),
    ]);
    command.args(reconnect.then_some("--reconnect"));
    let timeout = Duration::from_secs_f64(seconds) + CONNECT_TIMEOUT;
    let received: Received =
        parse_result(&PipedProcess::start(netns, command, log)?.finish(timeout)?)?;
    Ok(received.rate())
}

fn rows(samples: &Samples) -> Vec<Row> {
    let mut rows = Vec::new();
    for (test, _) in TESTS {
        for baseline in ["masquerade", "direct"] {
            let ratios = rates(samples, "mesh", test)
                .iter()
                .zip(rates(samples, baseline, test))
                .map(|(mesh, other)| mesh / other)
                .collect();
            rows.extend(Row::new(
                format!("mesh/{test}/vs_{baseline}"),
                ratios,
                RATIO,
            ));
        }
        for path in ["mesh", "masquerade", "direct"] {
            rows.extend(Row::new(
                format!("{path}/{test}"),
                rates(samples, path, test),
                "per second",
            ));
        }
    }
    rows
}

fn rates(samples: &Samples, path: &'static str, test: &'static str) -> Vec<f64> {
    samples.get(&(path, test)).cloned().unwrap_or_default()
}

const PORT: u16 = 8080;
/// The tests, and whether each request opens a connection.
const TESTS: [(&str, bool); 2] = [("requests", false), ("connections", true)];
