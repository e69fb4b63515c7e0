//! Runs a three-node swarm whose tasks are functions in this program. It does not need root:
//! `cargo run -p swarm-node --example functions`.
#![allow(clippy::print_stdout, reason = "the output of an example")]

use std::{error::Error, io, path::Path, sync::Arc, time::Duration};

use overlay_lab::{Host, Lab};
use swarm_node::runtime::{FunctionRuntime, LaunchSpec};
use swarm_node::unstable::{InitRequest, JoinRequest, NodeConfig, RawNode};
use swarm_state::{Operation, ServiceId, State, object::TaskState};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::{runtime::Runtime, time::sleep};

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// The service spec, in Docker Engine API format.
const SERVICE: &str = r#"{
    "Name": "greeter",
    "Mode": {"Replicated": {"Replicas": 6}},
    "TaskTemplate": {"ContainerSpec": {"Image": "greeter"}},
    "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]}
}"#;

fn main() -> Outcome<()> {
    let mut lab = Lab::new()?;
    let dir = tempfile::tempdir()?;
    let manager = Machine::start(&mut lab, 1, dir.path())?;
    let second = Machine::start(&mut lab, 2, dir.path())?;
    let third = Machine::start(&mut lab, 3, dir.path())?;

    manager.block_on(manager.node.init_with(InitRequest::default()))??;
    let cluster = manager.node.read(|state| state.cluster().cloned())?;
    let request = JoinRequest {
        remote_addrs: vec!["192.0.2.1:2377".to_owned()],
        token: cluster.ok_or("no cluster")?.tokens.worker,
        ..JoinRequest::default()
    };
    for worker in [&second, &third] {
        worker.block_on(worker.node.join_with(request.clone()))??;
    }

    manager.block_on(start_service(&manager.node))??;
    manager.block_on(ask_each_node_twice())??;

    for machine in [&manager, &second, &third] {
        machine.block_on(machine.node.leave(true))??;
    }
    Ok(())
}

/// A node on a simulated host, which is a network namespace.
struct Machine {
    node: RawNode,
    host: Host,
    tokio: Runtime,
}

impl Machine {
    fn start(lab: &mut Lab, number: u8, dir: &Path) -> Outcome<Self> {
        let addr = format!("192.0.2.{number}/24").parse()?;
        let host = lab.add_host(&format!("node{number}"), &[addr])?;

        // Threads inherit their network namespace, so each host needs its own tokio runtime.
        let tokio = host.run(Runtime::new)??;

        let runtime = FunctionRuntime::new().with_image("greeter", greet);
        let mut config = NodeConfig::new(dir.join(host.name()));
        config.runtime = Some(Arc::new(runtime));
        let node = host.run(|| tokio.block_on(RawNode::start(config)))??;

        Ok(Self { node, host, tokio })
    }

    /// Runs a future on this host.
    fn block_on<T: Send>(&self, future: impl Future<Output = T> + Send) -> Outcome<T> {
        Ok(self.host.run(|| self.tokio.block_on(future))?)
    }
}

async fn start_service(manager: &RawNode) -> Outcome<()> {
    // The caller chooses the id. A real application would use random bytes.
    let id = ServiceId::from_random([7; 16]);
    let spec = serde_json::from_str(SERVICE)?;
    manager
        .propose(Operation::CreateService { id, spec })
        .await?;

    manager
        .wait_until(|state| running_tasks(state, id) == 6)
        .await?;
    Ok(())
}

fn running_tasks(state: &State, service: ServiceId) -> usize {
    state
        .tasks_of(service)
        .filter(|task| task.status.state == TaskState::Running)
        .count()
}

async fn ask_each_node_twice() -> io::Result<()> {
    for addr in ["192.0.2.1:8080", "192.0.2.2:8080", "192.0.2.3:8080"].repeat(2) {
        // The other nodes learn of the tasks a moment later.
        while TcpStream::connect(addr).await.is_err() {
            sleep(Duration::from_millis(50)).await;
        }

        let mut connection = TcpStream::connect(addr).await?;
        let mut answer = String::new();
        connection.read_to_string(&mut answer).await?;
        print!("{addr}: {answer}");
    }
    Ok(())
}

/// The body of a task. Each task runs in its own network namespace.
async fn greet(task: LaunchSpec) -> io::Result<()> {
    let listener = TcpListener::bind("0.0.0.0:80").await?;
    loop {
        let (mut client, from) = listener.accept().await?;
        let greeting = format!("{} greets {}\n", task.name, from.ip());
        client.write_all(greeting.as_bytes()).await?;
    }
}
