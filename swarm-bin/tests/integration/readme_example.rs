use std::path::Path;
use swarm_node::{AttachOptions, ClusterOptions, Error, NetworkOptions, Node, ServiceOptions};

pub async fn serve(data_dir: &Path, netns: &Path) -> Result<Node, Error> {
    let node = Node::builder(data_dir).start().await?;
    node.init(ClusterOptions::default()).await?; // other hosts call `join`

    // An encrypted network, and a service with a DNS name, a virtual IP and port 8080 on every host.
    let app = NetworkOptions::new("app").encrypted();
    let app = node.ensure_network(app).await?;
    let web = ServiceOptions::new("web", &app).publish_tcp(8080, 80);
    node.ensure_service(web).await?;

    // Plug in a container's network namespace and start sending it connections.
    let container = AttachOptions::namespace("web-1", netns, "app").member_of("web");
    node.attach(container).await?.set_ready(true).await?;
    Ok(node)
}
