//! The demo's web page.
//!
//! ```text
//!   browser ─▶ supervisor ─┬─ /api/demo ─▶ control socket: power and firewall
//!                          └─ /api/…    ─▶ /web/… of a manager's Engine API
//! ```
//!
//! The page is served by the supervisor so that it survives the loss of any node, and so that real daemons
//! contain no endpoints for injecting faults.
#![expect(
    clippy::disallowed_types,
    reason = "a driver: its socket is opened before there is a runtime"
)]

use std::io;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde_json::{Value, json};
use swarm_client::api::{ApiError, Client};
use swarm_dashboard::web::Token;
use swarm_docker::WebServer;
use tokio::time::timeout;

use crate::controller::Request;
use crate::topology::DemoNode;

/// The page's port on the user's computer.
#[derive(Debug)]
pub(crate) struct WebPort(TcpListener);

#[derive(Debug)]
struct Demo {
    dir: PathBuf,
    daemons: Vec<Client>,
    /// The daemon that served the last overview. Other requests go to the same one.
    selected: AtomicUsize,
}

/// How much an overview says about the swarm, in ascending order.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Rank {
    OutsideOfSwarm,
    Worker,
    ManagerWithoutLeader,
    Current,
}

impl WebPort {
    /// Binds the default port, falling back to any free one. Call this before entering another network namespace.
    pub(crate) fn bind() -> io::Result<Self> {
        let listener = TcpListener::bind(WebServer::DEFAULT_ADDRESS)
            .or_else(|_| TcpListener::bind((WebServer::DEFAULT_ADDRESS.ip(), 0)))?;
        listener.set_nonblocking(true)?;
        Ok(Self(listener))
    }

    /// Serves the page of the demo in `dir` until the runtime ends. Returns its URL.
    pub(crate) fn start(self, dir: &Path, nodes: &[DemoNode]) -> io::Result<String> {
        let daemons = nodes.iter().map(|node| Client::new(node.docker_host()));
        let demo = Demo {
            dir: dir.to_owned(),
            daemons: daemons.collect(),
            selected: AtomicUsize::new(0),
        };
        let api = Router::new()
            .route("/demo", get(status).post(control))
            .route("/overview", get(overview))
            .route("/diagnosis", get(forward_get))
            .route("/services/{service}/{part}", get(forward_get))
            .route("/map", get(forward_get))
            .route("/policies", get(forward_get))
            .route("/trace", post(forward_post))
            .with_state(Arc::new(demo));

        let server = WebServer::new(self.0.try_into()?, Token::random())?;
        let url = server.url();
        tokio::spawn(server.serve(api, std::future::pending()));
        Ok(url)
    }
}

async fn status(demo: State<Arc<Demo>>) -> Response {
    control(demo, Json(Request::Status)).await
}

async fn control(State(demo): State<Arc<Demo>>, Json(request): Json<Request>) -> Response {
    match request.send(&demo.dir).await {
        Ok(status) => Json(status).into_response(),
        Err(error) => refusal(StatusCode::CONFLICT, error),
    }
}

/// Returns the overview of the running node that knows most about the swarm.
async fn overview(State(demo): State<Arc<Demo>>, uri: Uri) -> Response {
    // Start with the daemon that responded last time, so that the page does not jump between nodes.
    let first = demo.selected.load(Ordering::Relaxed);
    let candidates = demo.daemons.iter().enumerate().cycle().skip(first);

    let mut best = None;
    for (index, daemon) in candidates.take(demo.daemons.len()) {
        let Ok(Ok(overview)) = timeout(OVERVIEW_TIMEOUT, daemon.get(&path(&uri))).await else {
            continue;
        };

        let rank = Rank::of(&overview);
        if best.as_ref().is_none_or(|(best, _, _)| rank > *best) {
            best = Some((rank, index, overview));
        }
        if rank == Rank::Current {
            break;
        }
    }

    let Some((_, index, overview)) = best else {
        return refusal(StatusCode::BAD_GATEWAY, NO_DAEMON);
    };
    demo.selected.store(index, Ordering::Relaxed);
    respond(Ok(overview))
}

async fn forward_get(State(demo): State<Arc<Demo>>, uri: Uri) -> Response {
    match demo.selected_daemon() {
        Some(daemon) => respond(daemon.get(&path(&uri)).await),
        None => refusal(StatusCode::BAD_GATEWAY, NO_DAEMON),
    }
}

async fn forward_post(
    State(demo): State<Arc<Demo>>,
    uri: Uri,
    Json(body): Json<Value>,
) -> Response {
    match demo.selected_daemon() {
        Some(daemon) => respond(daemon.post(&path(&uri), &body).await),
        None => refusal(StatusCode::BAD_GATEWAY, NO_DAEMON),
    }
}

impl Rank {
    fn of(overview: &Value) -> Self {
        // An empty response means "unchanged", which only a manager with a leader can say.
        if overview.is_null() {
            return Self::Current;
        }

        let has_leader = overview.get("has_leader") == Some(&Value::Bool(true));
        match overview.get("membership").and_then(Value::as_str) {
            Some("manager") if has_leader => Self::Current,
            Some("manager") => Self::ManagerWithoutLeader,
            Some("worker") => Self::Worker,
            _ => Self::OutsideOfSwarm,
        }
    }
}

impl Demo {
    fn selected_daemon(&self) -> Option<&Client> {
        self.daemons.get(self.selected.load(Ordering::Relaxed))
    }
}

/// The path in the Engine API for a request below `/api`.
fn path(uri: &Uri) -> String {
    format!("/web{}?{}", uri.path(), uri.query().unwrap_or_default())
}

fn respond(answer: Result<Value, ApiError>) -> Response {
    match answer {
        Ok(Value::Null) => StatusCode::NO_CONTENT.into_response(),
        Ok(value) => Json(value).into_response(),
        Err(ApiError::Refused { status, message }) => {
            let status = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY);
            refusal(status, message)
        }
        Err(_) => refusal(StatusCode::BAD_GATEWAY, NO_DAEMON),
    }
}

fn refusal(status: StatusCode, message: impl ToString) -> Response {
    (status, Json(json!({"message": message.to_string()}))).into_response()
}

const NO_DAEMON: &str = "none of the demo's daemons is responding";
/// A daemon that takes longer is skipped.
const OVERVIEW_TIMEOUT: Duration = Duration::from_secs(5);
