//! Writes per second, compared with etcd.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use overlay_lab::Lab;
use swarm_client::system_error::Context as _;
use swarm_client::{clock, out};
use swarm_demo::{DemoError, wait_until};
use test_cluster::{Isolation, SubprocessNode};

use super::ManagersArgs;
use super::host::{ManagerHost, START_TIMEOUT};
use super::load::{Connection, Load, post};
use crate::error::BenchError;
use crate::process::Program;
use crate::rows::{RATIO, Row, format_number};

/// A server under test.
#[derive(Debug)]
struct Side {
    name: &'static str,
    socket: PathBuf,
    create: fn(u32) -> String,
    /// Number of objects that were created.
    created: u32,
}

/// Measures all sides in each round.
///
/// # Errors
///
/// A server did not start, or a request failed.
pub(super) async fn measure(dir: &Path, plan: &ManagersArgs) -> Result<Vec<Row>, BenchError> {
    let mut lab = Lab::new().map_err(DemoError::from)?;
    let manager = ManagerHost::start(&mut lab, dir, 1).await?;
    manager.init_swarm().await?;
    let mut sides = vec![Side {
        name: "swarm",
        socket: manager.socket(),
        create: create_config,
        created: 0,
    }];
    let etcd = Etcd::start(&mut lab, dir, plan.etcd.as_deref()).await;
    match &etcd {
        Ok(etcd) => {
            sides.push(Side {
                name: "etcd",
                socket: etcd.socket.clone(),
                create: put,
                created: 0,
            });
        }
        Err(error @ BenchError::Absent { .. }) => out::stderr_line(error),
        Err(error) => return Err(BenchError::program("etcd", error)),
    }
    let mut rows = Vec::new();
    for objects in &plan.objects {
        for side in &mut sides {
            side.fill(*objects).await?;
        }
        let mut samples: BTreeMap<(u16, &'static str), Vec<f64>> = BTreeMap::new();
        for round in 1..=plan.rounds {
            let mut line = format!("{objects} objects, round {round} of {}", plan.rounds);
            for clients in &plan.clients {
                for side in &mut sides {
                    let (created, used) = (side.created, manager.cpu_seconds());
                    let rate = side.measure(*clients, plan.seconds).await?;
                    if side.name == "swarm" {
                        let per_write =
                            (manager.cpu_seconds() - used) / f64::from(side.created - created);
                        samples
                            .entry((*clients, "cpu"))
                            .or_default()
                            .push(per_write * 1e6);
                    }
                    samples.entry((*clients, side.name)).or_default().push(rate);
                    line += &format!("   {}/{clients} {}", side.name, format_number(rate));
                }
                sides.reverse(); // no side is always measured first
            }
            out::stderr_line(line);
        }
        for clients in &plan.clients {
            let name = format!("writes/{objects}/{clients}");
            let ours = samples.remove(&(*clients, "swarm")).unwrap_or_default();
            let etcd = samples.remove(&(*clients, "etcd")).unwrap_or_default();
            let ratios = ours
                .iter()
                .zip(&etcd)
                .map(|(ours, etcd)| ours / etcd)
                .collect();
            rows.extend(Row::new(format!("{name}/vs_etcd"), ratios, RATIO));
            rows.extend(Row::new(name.clone(), ours, "per second"));
            let cpu = samples.remove(&(*clients, "cpu")).unwrap_or_default();
            rows.extend(Row::new(format!("{name}/cpu"), cpu, "us per write"));
            rows.extend(Row::new(format!("{name}/etcd"), etcd, "per second"));
        }
    }
    Ok(rows)
}

impl Side {
    /// Creates objects until there are at least `count`.
    async fn fill(&mut self, count: u32) -> Result<(), BenchError> {
        self.send(FILL_CONNECTIONS, count.max(self.created), FILL_TIMEOUT)
            .await
    }

    /// Returns the number of objects created per second.
    async fn measure(&mut self, connections: u16, seconds: f64) -> Result<f64, BenchError> {
        let before = self.created;
        let begin = clock::now();
        self.send(connections, u32::MAX, Duration::from_secs_f64(seconds))
            .await?;
        Ok(f64::from(self.created - before) / begin.elapsed().as_secs_f64())
    }

    async fn send(
        &mut self,
        connections: u16,
        to: u32,
        duration: Duration,
    ) -> Result<(), BenchError> {
        let load = Load {
            socket: self.socket.clone(),
            connections,
            request: self.create,
        };
        let next = load.send(self.created, to, duration).await;
        self.created = next.map_err(|error| BenchError::program(self.name, error))?;
        Ok(())
    }
}

/// A running etcd with one member.
#[derive(Debug)]
pub(crate) struct Etcd {
    pub(crate) socket: PathBuf,
    _node: SubprocessNode,
}

impl Etcd {
    pub(crate) async fn start(
        lab: &mut Lab,
        dir: &Path,
        program: Option<&Path>,
    ) -> Result<Self, BenchError> {
        let program = program.map_or_else(|| ETCD.find(), |program| Ok(program.to_owned()))?;
        let addr = [192, 168, 99, 2].into();
        let mut node = SubprocessNode::boot(lab, dir, "etcd", addr, Isolation::Network)
            .context("add a host")?;
        let mut command = Command::new(program);
        // etcd creates the socket `localhost:1` in its working directory.
        command.current_dir(&node.dir).args([
            "--data-dir",
            "data",
            "--listen-client-urls",
            "unix://localhost:1",
        ]);
        command.args([
            "--advertise-client-urls",
            "http://localhost:1",
            "--log-level",
            "error",
        ]);
        command.args(["--quota-backend-bytes", "8589934592"]);
        node.spawn_daemon(command).context("start etcd")?;
        let etcd = Self {
            socket: node.dir.join("localhost:1"),
            _node: node,
        };
        wait_until("etcd answers", START_TIMEOUT, async || {
            let answer = async {
                Connection::open(&etcd.socket)
                    .await?
                    .exchange(&put(0))
                    .await
            };
            answer.await.map_err(|error| error.to_string())
        })
        .await?;
        Ok(etcd)
    }
}

/// Creates a config of 96 bytes.
fn create_config(number: u32) -> String {
    let body = format!(r#"{{"Name":"key{number:09}","Labels":{{}},"Data":"{VALUE}"}}"#);
    post("/v1.41/configs/create", &body)
}

/// Stores a value of 96 bytes. The key is valid base 64.
pub(crate) fn put(number: u32) -> String {
    post(
        "/v3/kv/put",
        &format!(r#"{{"key":"key{number:09}","value":"{VALUE}"}}"#),
    )
}

const ETCD: Program = Program {
    name: "etcd",
    package: "etcd-server",
};
/// 96 bytes in base 64.
const VALUE: &str = "c3dhcm0gb3ZlcmxheSBuZXR3b3JrIGFzIGNyYXRlc3N3YXJtIG92ZXJsYXkgbmV0d29yayBhcyBjcmF0ZXNzd2FybSBvdmVybGF5IG5ldHdvcmsgYXMg";
/// Connections that create the existing objects.
const FILL_CONNECTIONS: u16 = 256;
const FILL_TIMEOUT: Duration = Duration::from_secs(3600);
