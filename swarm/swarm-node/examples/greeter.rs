//! The example of the README. It makes this computer a node, and needs root.
#![allow(clippy::print_stdout, reason = "the output of an example")]

use std::sync::Arc;

use swarm_node::runtime::{FunctionRuntime, LaunchSpec};
use swarm_node::{InitRequest, JoinRequest, Node, NodeConfig};
use swarm_state::{Operation, ServiceId};
use tokio::{io::AsyncWriteExt, net::TcpListener};

const SERVICE: &str = r#"{"Name": "greeter", "Mode": {"Global": {}},
    "TaskTemplate": {"ContainerSpec": {"Image": "greeter"}},
    "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]}}"#;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let runtime = FunctionRuntime::new().with_image("greeter", |task: LaunchSpec| async move {
        let listener = TcpListener::bind("0.0.0.0:80").await?;
        loop {
            let (mut client, from) = listener.accept().await?;
            client
                .write_all(format!("{} greets {from}\n", task.name).as_bytes())
                .await?;
        }
    });
    let node = Node::start(NodeConfig {
        runtime: Some(Arc::new(runtime)),
        ..NodeConfig::new("swarm-data")
    })
    .await?;
    if let Some((manager, token)) = std::env::args().nth(1).zip(std::env::args().nth(2)) {
        node.join(JoinRequest {
            remote_addrs: vec![manager],
            token,
            ..JoinRequest::default()
        })
        .await?;
    } else {
        node.init(InitRequest::default()).await?;
        let (id, spec) = (
            ServiceId::from_random([7; 16]),
            serde_json::from_str(SERVICE)?,
        );
        node.propose(Operation::CreateService { id, spec }).await?;
        let token = node.read(|state| Some(state.cluster()?.tokens.worker.clone()))?;
        println!(
            "arguments for other machines: THIS-ADDRESS:2377 {}",
            token.unwrap_or_default()
        );
    }
    tokio::signal::ctrl_c().await?;
    Ok(node.leave(true).await?)
}
