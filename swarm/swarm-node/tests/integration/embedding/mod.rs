//! The stable API, as a program that embeds a node sees it.

mod contracts;
mod diagnosis;
mod fast_path;
mod guide;
mod host_errors;
mod life;
mod logs;
mod next_line;
mod objects;
mod proxy;
mod recovery;
mod second_day;
mod store;
mod store_failures;
mod stress;
mod testing;
mod wording;

use std::{path::PathBuf, time::Duration};

use overlay_lab::{Host, Lab};
use overlay_linux::netns::NetNs;
use swarm_node::{
    AttachOptions, Builder, ClusterOptions, NetworkOptions, Node, Role, ServiceOptions,
};
use test_cluster::InProcessNode;

const TIMEOUT: Duration = Duration::from_secs(30);

/// The host 192.0.2.N, with the tokio runtime of an embedding program.
struct Machine {
    program: InProcessNode,
    host: Host,
}

impl Machine {
    fn new(lab: &mut Lab, number: u8) -> Self {
        let addr = format!("192.0.2.{number}/24").parse().unwrap();
        let host = lab.add_host(&format!("host{number}"), &[addr]).unwrap();
        Self {
            program: InProcessNode::new(host.name(), host.netns()),
            host,
        }
    }

    fn run<T: Send>(&self, future: impl Future<Output = T> + Send) -> T {
        self.program.run(future)
    }

    fn data_dir(&self) -> PathBuf {
        self.program.dir.path().join("data")
    }

    fn builder(&self) -> Builder {
        Node::builder(self.data_dir()).hostname(self.host.name())
    }

    fn start(&self) -> Node {
        self.run(self.builder().start()).unwrap()
    }

    /// Starts the manager of a cluster with the network `app` and the service `web`.
    fn manager(&self) -> Node {
        let node = self.start();
        self.run(async {
            node.init(ClusterOptions::default()).await?;
            node.ensure_network(NetworkOptions::new("app")).await?;
            node.ensure_service(web()).await
        })
        .unwrap();
        node
    }

    fn join(&self, manager: &Node, role: Role) -> Node {
        let node = self.start();
        self.run(async { node.join(&manager.cluster().ticket(role).await?).await })
            .unwrap();
        node
    }

    /// Creates a namespace, which lasts as long as the result.
    fn sandbox(&self, name: &str) -> Sandbox {
        let path = self.program.dir.path().join(name);
        NetNs::create().unwrap().pin(&path).unwrap();
        Sandbox {
            options: AttachOptions::namespace(name, &path, "app"),
            path,
        }
    }
}

struct Sandbox {
    /// Attaches the namespace to `app`.
    options: AttachOptions,
    path: PathBuf,
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        let _ = NetNs::unpin(&self.path);
    }
}

fn web() -> ServiceOptions {
    ServiceOptions::new("web", "app").publish_tcp(8080, 80)
}

/// Polls the future once and drops it, as `timeout` or `select!` would.
async fn cancel<T>(future: impl Future<Output = T>) {
    tokio::select! {
        biased;
        _ = future => {}
        () = async {} => {}
    }
}
