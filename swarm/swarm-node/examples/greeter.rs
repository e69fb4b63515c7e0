//! Turns this machine into a node whose tasks are closures. Requires root and the `unstable` feature.
#![allow(clippy::print_stdout, reason = "the output of an example")]

use std::{env, error::Error, io, sync::Arc};

use swarm_node::runtime::{FunctionRuntime, LaunchSpec};
use swarm_node::unstable::{InitRequest, JoinRequest, NodeConfig, RawNode};
use swarm_state::{Operation, ServiceId};
use tokio::{io::AsyncWriteExt, net::TcpListener};

/// The service spec, in Docker Engine API format. "Global" means one task per node.
const SERVICE: &str = r#"{
    "Name": "greeter",
    "Mode": {"Global": {}},
    "TaskTemplate": {"ContainerSpec": {"Image": "greeter"}},
    "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]}
}"#;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let runtime = FunctionRuntime::new().with_image("greeter", greet);
    let mut config = NodeConfig::new("swarm-data");
    config.runtime = Some(Arc::new(runtime));
    let node = RawNode::start(config).await?;

    let args: Vec<String> = env::args().skip(1).collect();
    if let [manager, token] = args.as_slice() {
        let request = JoinRequest {
            remote_addrs: vec![manager.clone()],
            token: token.clone(),
            ..JoinRequest::default()
        };
        node.join_with(request).await?;
    } else {
        create_swarm(&node).await?;
    }

    tokio::signal::ctrl_c().await?;
    node.leave(true).await?;
    Ok(())
}

async fn create_swarm(node: &RawNode) -> Result<(), Box<dyn Error>> {
    node.init_with(InitRequest::default()).await?;

    // The caller chooses the id. A real application would use random bytes.
    let id = ServiceId::from_random([7; 16]);
    let spec = serde_json::from_str(SERVICE)?;
    node.propose(Operation::CreateService { id, spec }).await?;

    let cluster = node.read(|state| state.cluster().cloned())?;
    let token = cluster.ok_or("no cluster")?.tokens.worker;
    println!("arguments for other machines: THIS-ADDRESS:2377 {token}");
    Ok(())
}

/// The body of a task. Each task runs in its own network namespace.
async fn greet(task: LaunchSpec) -> io::Result<()> {
    let listener = TcpListener::bind("0.0.0.0:80").await?;
    loop {
        let (mut client, from) = listener.accept().await?;
        let greeting = format!("{} greets {from}\n", task.name);
        client.write_all(greeting.as_bytes()).await?;
    }
}
