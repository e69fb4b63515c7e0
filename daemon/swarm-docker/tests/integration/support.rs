//! A simulated cluster, recorded answers, and requests without a socket.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderMap, Request};
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use serde_json::Value;
use swarm_node::runtime::ProcessRuntime;
use swarm_node::unstable::security::tls_info;
use swarm_node::unstable::{NodeConfig, RawNode};
use swarm_state::Operation;

#[path = "../../../../swarm/swarm-state/tests/support/mod.rs"]
mod cluster;
pub use cluster::World;

/// A node that is in no swarm, and its API.
pub struct Daemon {
    pub node: RawNode,
    pub router: Router,
    pub dir: tempfile::TempDir,
}

impl Daemon {
    pub async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config = NodeConfig {
            runtime: Some(Arc::new(ProcessRuntime::new(dir.path().join("tasks")))),
            ..NodeConfig::new(dir.path())
        };
        let node = RawNode::start(config).await.unwrap();
        Self {
            router: swarm_docker::router(node.clone().into()).await,
            node,
            dir,
        }
    }

    pub async fn get(&self, path: &str) -> Answer {
        self.send("GET", path, None).await
    }

    pub async fn post(&self, path: &str, json: &str) -> Answer {
        self.send("POST", path, Some(json)).await
    }

    pub async fn send(&self, method: &str, path: &str, json: Option<&str>) -> Answer {
        let request = Request::builder().method(method).uri(path);
        let request = match json {
            Some(json) => request
                .header("Content-Type", "application/json")
                .body(Body::from(json.to_owned())),
            None => request.body(Body::empty()),
        };
        self.ask(request.unwrap()).await
    }

    pub async fn ask(&self, request: Request<Body>) -> Answer {
        let response = TowerToHyperService::new(self.router.clone())
            .call(request)
            .await
            .unwrap();
        let (parts, body) = response.into_parts();
        let bytes = axum::body::to_bytes(body, 16 << 20).await.unwrap();
        Answer {
            status: parts.status.as_u16(),
            headers: parts.headers,
            text: String::from_utf8(bytes.to_vec()).unwrap(),
        }
    }
}

/// What came back.
pub struct Answer {
    pub status: u16,
    pub headers: HeaderMap,
    pub text: String,
}

impl Answer {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|error| panic!("{error}: {}", self.text))
    }

    pub fn message(&self) -> String {
        self.json()["message"]
            .as_str()
            .unwrap_or_else(|| panic!("no message: {}", self.text))
            .to_owned()
    }

    pub fn header(&self, name: &str) -> &str {
        self.headers
            .get(name)
            .map_or("", |value| value.to_str().unwrap())
    }
}

/// The body of the last answer to a path that begins so, in a recorded command.
pub fn recorded(name: &str, path: &str) -> Value {
    let file = format!(
        "{}/tests/transcripts/{name}.json",
        env!("CARGO_MANIFEST_DIR")
    );
    let transcript: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    let exchanges = transcript["exchanges"].as_array().unwrap();
    let fits = |exchange: &&Value| {
        let asked = exchange["request"]["path"].as_str().unwrap();
        asked
            .strip_prefix("/v1.41")
            .is_some_and(|asked| asked.starts_with(path))
    };
    exchanges
        .iter()
        .rfind(fits)
        .unwrap_or_else(|| panic!("{path} in {name}"))["response"]["body"]
        .clone()
}

/// A simulated cluster with the names, certificates and tokens of the recorded one.
pub fn recorded_cluster() -> World {
    let swarm = recorded("swarm_init", "/swarm");
    let mut world = World::with_hostnames(&["master", "node01", "node02"], |cluster| {
        cluster.root_ca.certificate = text(&swarm["TLSInfo"]["TrustRoot"]);
        cluster.tokens.worker = text(&swarm["JoinTokens"]["Worker"]);
        cluster.tokens.manager = text(&swarm["JoinTokens"]["Manager"]);
    });
    world.key_bytes = Some(KEY_BYTES);
    let root = world.state.cluster().unwrap().root_ca.certificate.clone();
    for id in world.nodes.clone() {
        let node = world.state.node(id).unwrap();
        let (addr, mut description) = (
            node.status.addr.unwrap(),
            Box::new(node.description.clone()),
        );
        description.tls_info = Some(tls_info(&root, &root));
        world.ok(Operation::RegisterNode {
            id,
            description,
            addr,
            data_path_addr: None,
        });
    }
    world
}

fn text(json: &Value) -> String {
    json.as_str().unwrap().to_owned()
}

/// The random bytes of network keys.
pub const KEY_BYTES: [u8; 32] = [0xab; 32];
