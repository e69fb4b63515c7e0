//! Connects two workloads on two hosts. `dev/scripts/embedder` builds this program alone, because any build that
//! includes the daemon or the tests of `swarm-node` turns on the feature `unstable`.
#![forbid(unsafe_code)]
#![expect(clippy::disallowed_types, reason = "the workloads use real sockets")]

use std::{
    env,
    error::Error,
    net::{TcpListener, TcpStream},
    os::fd::{AsFd, AsRawFd},
    path::Path,
    time::Duration,
};

use overlay_lab::Lab;
use overlay_linux::netns::NetNs;
use swarm_node::{AttachOptions, Attachment, ClusterOptions, NetworkOptions, Node, Role};
use tokio::runtime::Runtime;

/// A node on a simulated host.
struct Host {
    node: Node,
    runtime: Runtime,
}

fn main() -> Result<(), Box<dyn Error>> {
    let dir = env::args_os().nth(1).ok_or("name an empty directory")?;
    let mut lab = Lab::new()?;
    let manager = Host::start(&mut lab, dir.as_ref(), "manager", "192.0.2.1/24")?;
    let worker = Host::start(&mut lab, dir.as_ref(), "worker", "192.0.2.2/24")?;

    let ticket = manager.runtime.block_on(async {
        let node = &manager.node;
        node.init(ClusterOptions::default()).await?;
        node.ensure_network(NetworkOptions::new("job").encrypted())
            .await?;
        node.cluster().ticket(Role::Worker).await
    })?;
    worker.runtime.block_on(worker.node.join(&ticket))?;

    let (server_netns, server) = manager.attach("server")?;
    let addr = server
        .addresses
        .first()
        .ok_or("the server has no address")?
        .addr();
    let _listener = server_netns.run(|| TcpListener::bind((addr, 80)))??;

    let (client_netns, client) = worker.attach("client")?;
    let connect =
        |timeout| client_netns.run(|| TcpStream::connect_timeout(&(addr, 80).into(), timeout));
    connect(Duration::from_secs(20))??;

    worker.runtime.block_on(client.detach())?;
    assert!(
        connect(Duration::from_millis(200))?.is_err(),
        "the client is still connected"
    );

    for host in [worker, manager] {
        host.runtime.block_on(host.node.shutdown());
    }
    Ok(())
}

impl Host {
    fn start(lab: &mut Lab, dir: &Path, name: &str, address: &str) -> Result<Self, Box<dyn Error>> {
        // The runtime's threads inherit the namespace of the thread that creates them.
        let host = lab.add_host(name, &[address.parse()?])?;
        let started = host.run(|| {
            let runtime = Runtime::new()?;
            let node = runtime.block_on(Node::builder(dir.join(name)).start());
            std::io::Result::Ok((node, runtime))
        });

        let (node, runtime) = started??;
        Ok(Self {
            node: node?,
            runtime,
        })
    }

    fn attach(&self, name: &str) -> Result<(NetNs, Attachment), Box<dyn Error>> {
        let netns = NetNs::create()?;
        let path = format!(
            "/proc/{}/fd/{}",
            std::process::id(),
            netns.as_fd().as_raw_fd()
        );
        let attached = self
            .node
            .attach(AttachOptions::namespace(name, path, "job"));
        Ok((netns, self.runtime.block_on(attached)?))
    }
}
