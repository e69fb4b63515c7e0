//! The program under test, which uses only the stable API and the status of the fast path. It takes puts in
//! the format of etcd's JSON gateway, so that both sides pay for HTTP and JSON.

use std::error::Error;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::{Json, Router, extract::State, http::StatusCode, routing::post};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures_util::{FutureExt as _, future::try_join_all};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use swarm_node::store::{Batch, Store, Watch, outbox_prefix};
use swarm_node::{
    AttachOptions, ClusterOptions, Event, NetworkOptions, Node, Role, ServiceOptions,
};
use tokio::{net::UnixListener, sync::Mutex, task::JoinSet, time::sleep};

use crate::error::BenchError;

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Debug, clap::Args)]
pub(crate) struct NodeArgs {
    data_dir: PathBuf,
    socket: PathBuf,
}

/// A request from the benchmark.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum Order {
    Init,
    Ticket(Role),
    Join(String),
    /// Attaches a namespace as a ready member of a service, and returns its address.
    Attach(Box<AttachOptions>),
    /// Creates an encrypted network.
    CreateNetwork(String),
    /// Attaches a workload just as given, and returns its status.
    AttachJob(Box<AttachOptions>),
    Detach {
        owner: String,
        network: String,
    },
    RemoveNetwork(String),
    /// Fails unless the fast path has sent this many packets.
    CheckFastPath(u64),
    /// Follows the events from now on, and answers once it has seen this many workloads.
    Subscribe(u8),
    /// Writes a key that no worker may read.
    Report,
    /// Answers after a linearizable read, so the node has caught up.
    IsLeader,
    /// Makes this many linearizable reads at once.
    Read(u16),
    /// Writes or deletes the first `count` keys, and returns the revision.
    SetKeys {
        count: u32,
        exist: bool,
    },
    /// Answers when the node's watch has returned this revision.
    Await(u64),
    /// Sets the number of tasks that write without a pause.
    Flood(u16),
}

struct Program {
    node: Node,
    watch: Mutex<Watch>,
    writers: Mutex<JoinSet<()>>,
}

#[derive(Deserialize)]
struct Put {
    key: String,
    value: String,
}

impl NodeArgs {
    /// Serves requests until the process is killed.
    ///
    /// # Errors
    ///
    /// The node did not start.
    pub(crate) fn run(self) -> Result<(), BenchError> {
        self.serve()
            .map_err(|error| BenchError::program("store-node", error))
    }

    #[tokio::main]
    async fn serve(self) -> Outcome<()> {
        let node = Node::builder(self.data_dir).start().await?;
        let program = Program {
            watch: Mutex::new(node.store().watch("")),
            writers: Mutex::default(),
            node,
        };
        let router = Router::new()
            .route("/v3/kv/put", post(put))
            .fallback(order)
            .with_state(Arc::new(program));

        let _ = std::fs::remove_file(&self.socket);
        Ok(axum::serve(UnixListener::bind(self.socket)?, router).await?)
    }
}

async fn put(
    State(program): State<Arc<Program>>,
    Json(put): Json<Put>,
) -> (StatusCode, Json<Value>) {
    respond(program.put(put).await)
}

async fn order(
    State(program): State<Arc<Program>>,
    Json(order): Json<Order>,
) -> (StatusCode, Json<Value>) {
    respond(program.execute(order).await)
}

fn respond(outcome: Outcome<Value>) -> (StatusCode, Json<Value>) {
    match outcome {
        Ok(value) => (StatusCode::OK, Json(value)),
        Err(error) => (
            StatusCode::INTERNAL_SERVER_ERROR,
            Json(json!({"message": error.to_string()})),
        ),
    }
}

impl Program {
    async fn put(&self, put: Put) -> Outcome<Value> {
        let value = STANDARD.decode(put.value)?;
        let revision = self.node.store().put(&put.key, value).await?;
        Ok(json!({"header": {"revision": revision}}))
    }

    async fn execute(&self, order: Order) -> Outcome<Value> {
        let store = self.node.store();
        match order {
            Order::Init => self.node.init(ClusterOptions::default()).await?,
            Order::Ticket(role) => {
                return Ok(self.node.cluster().ticket(role).await?.to_string().into());
            }
            Order::Join(ticket) => self.node.join(&ticket.parse()?).await?,
            Order::Attach(options) => return Ok(json!(attach(&self.node, *options).await?)),
            Order::CreateNetwork(name) => {
                self.node
                    .ensure_network(NetworkOptions::new(name).encrypted())
                    .await?;
            }
            Order::AttachJob(options) => return Ok(json!(*self.node.attach(*options).await?)),
            Order::Detach { owner, network } => self.node.detach(&owner, &network).await?,
            Order::RemoveNetwork(name) => self.node.remove_network(&name).await?,
            Order::CheckFastPath(packets) => {
                let status = self.node.fast_path().ok_or("the node is not active")?;
                if status.sent_packets < packets {
                    return Err(format!("{status}; {} packets", status.sent_packets).into());
                }
            }
            Order::Subscribe(workloads) => subscribe(&self.node, workloads).await?,
            Order::Report => {
                let id = self.node.status().id.ok_or("the node is not active")?;
                let key = outbox_prefix(id) + "status";
                store.put(&key, VALUE).await?;
            }
            Order::IsLeader => {
                store.get("key0").await?;
                return Ok(matches!(self.node.leadership().now_or_never(), Some(Ok(_))).into());
            }
            Order::Read(count) => {
                try_join_all((0..count).map(|_| store.get("key0"))).await?;
            }
            Order::SetKeys { count, exist } => {
                return Ok(set_keys(&store, count, exist).await?.into());
            }
            Order::Await(revision) => {
                let mut watch = self.watch.lock().await;
                while u64::from(watch.next().await?.revision) < revision {}
            }
            Order::Flood(clients) => {
                *self.writers.lock().await = (0..clients)
                    .map(|client| flood(store.clone(), client))
                    .collect();
            }
        }
        Ok(Value::Null)
    }
}

async fn attach(node: &Node, options: AttachOptions) -> Outcome<IpAddr> {
    let app = node.ensure_network(NetworkOptions::new("app")).await?;
    let web = node.ensure_service(ServiceOptions::new("web", app)).await?;
    let attachment = node.attach(options.member_of(web)).await?;
    attachment.set_ready(true).await?;

    let address = attachment.addresses.first().ok_or("it has no address")?;
    Ok(address.addr())
}

async fn subscribe(node: &Node, mut missing: u8) -> Outcome<()> {
    node.expose("app").await?;
    let mut events = node.events();
    while missing > 0 {
        if let Event::WorkloadAdded(_) = events.next().await.ok_or("the node has stopped")? {
            missing -= 1;
        }
    }

    tokio::spawn(async move { while events.next().await.is_some() {} });
    Ok(())
}

async fn set_keys(store: &Store, count: u32, exist: bool) -> Outcome<u64> {
    let keys: Vec<String> = (0..count).map(|number| format!("key{number}")).collect();
    let mut revision = 0;
    for chunk in keys.chunks(1000) {
        let mut batch = Batch::new();
        for key in chunk {
            batch = if exist {
                batch.put(key, VALUE)
            } else {
                batch.delete(key)
            };
        }
        revision = store.commit(batch).await?.into();
    }
    Ok(revision)
}

async fn flood(store: Store, client: u16) {
    let key = format!("flood{client}");
    loop {
        if store.put(&key, VALUE).await.is_err() {
            sleep(Duration::from_millis(10)).await;
        }
    }
}

const VALUE: [u8; 96] = [7; 96];
