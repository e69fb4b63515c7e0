//! A swarm of three nodes whose tasks are functions of this program: `cargo run -p swarm-node
//! --example functions`, as any user.
#![allow(clippy::print_stdout, reason = "the output of an example")]

use std::{io, sync::Arc, time::Duration};

use overlay_lab::Lab;
use swarm_node::{
    InitRequest, JoinRequest, Node, NodeConfig, runtime::FunctionRuntime, runtime::LaunchSpec,
};
use swarm_state::{Operation, ServiceId, object::TaskState};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::{net::TcpListener, net::TcpStream, runtime::Runtime, time::sleep};

type Outcome<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

fn main() -> Outcome<()> {
    let (mut lab, dir, mut nodes, mut token) =
        (Lab::new()?, tempfile::tempdir()?, Vec::new(), None);
    for number in 1..=3 {
        let host = lab.add_host(
            &format!("node{number}"),
            &[format!("192.0.2.{number}/24").parse()?],
        )?;
        let runtime = host.run(Runtime::new)??; // its threads are on the host
        let mut config = NodeConfig::new(dir.path().join(host.name()));
        config.runtime = Some(Arc::new(
            FunctionRuntime::new().with_image("greeter", greet),
        ));
        let node = host.run(|| runtime.block_on(start_node(config, token.clone())))??;
        if token.is_none() {
            token = node.read(|state| Some(state.cluster()?.tokens.worker.clone()))?;
        }
        nodes.push((node, host, runtime));
    }
    let [(manager, host, runtime), ..] = nodes.as_slice() else {
        return Ok(());
    };
    host.run(|| runtime.block_on(run_service(manager)))??;
    nodes
        .iter()
        .try_for_each(|(node, host, runtime)| Ok(host.run(|| runtime.block_on(node.leave(true)))??))
}

async fn start_node(config: NodeConfig, token: Option<String>) -> Outcome<Node> {
    let (node, remote_addrs) = (Node::start(config).await?, vec!["192.0.2.1:2377".into()]);
    match token {
        None => drop(node.init(InitRequest::default()).await?),
        Some(token) => {
            node.join(JoinRequest {
                remote_addrs,
                token,
                ..JoinRequest::default()
            })
            .await?
        }
    }
    Ok(node)
}

async fn greet(task: LaunchSpec) -> io::Result<()> {
    let listener = TcpListener::bind("0.0.0.0:80").await?;
    loop {
        let (mut client, from) = listener.accept().await?;
        client
            .write_all(format!("{} greets {}\n", task.name, from.ip()).as_bytes())
            .await?;
    }
}

async fn run_service(manager: &Node) -> Outcome<()> {
    let (id, spec) = (
        ServiceId::from_random([7; 16]),
        r#"{"Name": "greeter", "Mode": {"Replicated": {"Replicas": 6}},
        "TaskTemplate": {"ContainerSpec": {"Image": "greeter"}}, "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]}}"#,
    );
    manager
        .propose(Operation::CreateService {
            id,
            spec: Box::new(serde_json::from_str(spec)?),
        })
        .await?;
    let is_running = |task: &&swarm_state::object::Task| task.status.state == TaskState::Running;
    manager
        .wait_until(|state| state.tasks_of(id).filter(is_running).count() == 6)
        .await?;
    for addr in ["192.0.2.1:8080", "192.0.2.2:8080", "192.0.2.3:8080"].repeat(2) {
        while TcpStream::connect(addr).await.is_err() {
            sleep(Duration::from_millis(50)).await; // the other nodes learn of the tasks a moment later
        }
        let (mut connection, mut answer) = (TcpStream::connect(addr).await?, String::new());
        connection.read_to_string(&mut answer).await?;
        print!("{addr}: {answer}");
    }
    Ok(())
}
