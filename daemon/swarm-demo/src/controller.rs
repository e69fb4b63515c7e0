//! The supervisor's control socket, which `demo-kill` and the web page use to inject faults.
//!
//! Each connection carries one JSON [`Request`] and one response.

use std::io;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use swarm_client::system_error::Context as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::error::DemoError;
use crate::firewall::NodePair;

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub(crate) enum Request {
    /// Changes nothing.
    Status,
    PowerOff {
        node: String,
    },
    PowerOn {
        node: String,
    },
    Block {
        nodes: NodePair,
    },
    Unblock {
        nodes: NodePair,
    },
}

/// The state of the demo, returned in response to every successful request.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Status {
    hosts: Vec<HostStatus>,
    blocked: Vec<NodePair>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
struct HostStatus {
    name: String,
    address: String,
    has_power: bool,
}

/// The supervisor's end of the socket.
#[derive(Debug)]
pub(crate) struct Controller(UnixListener);

impl Request {
    /// Sends the request to the supervisor of the demo in `dir`.
    pub(crate) async fn send(&self, dir: &Path) -> Result<Status, DemoError> {
        let exchange = timeout(ANSWER_TIMEOUT, self.exchange(dir)).await;
        let answer = exchange
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .context("reach the demo")?;

        match serde_json::from_slice::<Result<Status, String>>(&answer) {
            Ok(Ok(status)) => Ok(status),
            Ok(Err(reason)) => Err(DemoError::Refused { reason }),
            Err(_) => Err(DemoError::SupervisorKilled),
        }
    }

    async fn exchange(&self, dir: &Path) -> io::Result<Vec<u8>> {
        let mut stream = UnixStream::connect(dir.join(SOCKET)).await?;

        // The supervisor reads until the end of the stream.
        stream.write_all(&serde_json::to_vec(self)?).await?;
        stream.shutdown().await?;

        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await?;
        Ok(answer)
    }

    fn execute(self, cluster: &mut Cluster) -> Result<Status, DemoError> {
        match self {
            Self::Status => {}
            Self::PowerOff { node } => cluster.kill_node(&node)?,
            Self::PowerOn { node } => cluster.restart_node(&node)?,
            Self::Block { nodes } => cluster.set_blocked(nodes, true)?,
            Self::Unblock { nodes } => cluster.set_blocked(nodes, false)?,
        }

        let blocked = cluster.firewall.blocked().cloned().collect();
        let hosts = cluster.nodes.iter_mut().map(|node| HostStatus {
            name: node.node.name.clone(),
            address: node.node.addr.to_string(),
            has_power: node.is_running(),
        });
        Ok(Status {
            hosts: hosts.collect(),
            blocked,
        })
    }
}

impl Controller {
    pub(crate) fn listen(dir: &Path) -> io::Result<Self> {
        UnixListener::bind(dir.join(SOCKET)).map(Self)
    }

    /// Serves requests forever. Between requests it unplugs any node that was killed from outside.
    pub(crate) async fn serve(&self, cluster: &mut Cluster) {
        loop {
            cluster.unplug_ended_nodes();

            let Ok(accepted) = timeout(NODE_CHECK_INTERVAL, self.0.accept()).await else {
                continue;
            };
            let Ok((mut stream, _)) = accepted else {
                sleep(Duration::from_millis(100)).await; // too many open files
                continue;
            };
            let Ok(Ok(request)) = timeout(REQUEST_TIMEOUT, read_request(&mut stream)).await else {
                continue;
            };

            let answer = request.execute(cluster).map_err(|error| error.to_string());
            let answer = serde_json::to_vec(&answer).unwrap_or_default();
            let _ = stream.write_all(&answer).await;
        }
    }
}

async fn read_request(stream: &mut UnixStream) -> io::Result<Request> {
    let mut json = Vec::new();
    stream.take(MAX_REQUEST_LEN).read_to_end(&mut json).await?;
    Ok(serde_json::from_slice(&json)?)
}

/// The socket in the directory of a running demo.
const SOCKET: &str = "control.sock";
const MAX_REQUEST_LEN: u64 = 4096;
const NODE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Generous, because powering off a node waits for the engine to remove its containers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
