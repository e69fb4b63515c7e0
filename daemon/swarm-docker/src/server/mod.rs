//! The HTTP server.

mod connections;
mod http;
mod large_responses;
mod listener;
mod routes;
mod socket;
mod system;
mod tls;
mod turns;
mod watched;
mod web;

use std::{
    future::Future,
    io,
    panic::resume_unwind,
    path::PathBuf,
    pin::pin,
    sync::{Arc, LazyLock},
    time::Duration,
};

use axum::{
    Router,
    extract::Request,
    middleware::{Next, from_fn},
};
use futures_util::future::join_all;
use swarm_dashboard::metrics;
use swarm_io::{Alarm, TaskGroup, blocking, is_new_failure};
use swarm_node::Node;
use tokio::{
    net::{TcpListener, UnixListener},
    sync::watch,
    task::{JoinError, JoinSet},
    time::{interval, sleep, timeout},
};

use crate::{
    api::{
        app::{AppState, DetachNotes, sockets::ContainerSockets},
        version,
    },
    engine::{api_socket, attached},
};
use connections::Connections;
use http::{Access, HttpServer};
pub use listener::Listener;
use listener::Transport;
pub use socket::listen;
pub use swarm_node::unstable::security::pem_files::TlsFileError;
pub use tls::MutualTls;
use tracing::Instrument;
pub use web::WebServer;

/// Returns a node's Engine API as a router, for applications that run their own HTTP server. The background
/// tasks stop when the last clone is dropped, and a panic in one of them is logged.
pub async fn router(node: Node) -> Router {
    let span = node.raw().config().span();
    let tasks = Arc::new(TaskGroup::new(&Alarm::default(), span.clone()));
    let app = start(node, Vec::new(), &tasks)
        .instrument(span.clone())
        .await;

    let served = app.clone();
    tasks.spawn("container sockets", async move {
        let (_sender, never) = watch::channel(());
        serve_containers(&served, never).await;
    });

    // The layer also owns the tasks.
    version::route_versions(routes::routes(app)).layer(from_fn(
        move |request: Request, next: Next| {
            let _owner = &tasks;
            http::log_request(request, |request| next.run(request)).instrument(span.clone())
        },
    ))
}

/// Serves a node's Engine API until `shutdown` completes, then gives running requests two seconds to finish.
/// It also processes the detach requests that plugins have left next to the socket.
///
/// ```no_run
/// use swarm_node::Node;
///
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let node = Node::builder("/var/lib/swarm").start().await?;
/// swarm_docker::serve(node, swarm_docker::listen("/run/swarm.sock")?, std::future::pending()).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// The listener is not a usable socket, or a background task of the server has panicked.
pub async fn serve(
    node: Node,
    listener: UnixListener,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    listener.local_addr()?;
    serve_all(node, vec![listener.into()], shutdown).await
}

/// Like [`serve`], on several sockets. Plugins must use the first unix socket.
///
/// To keep slow clients from exhausting the node, each listener allows 1,024 connections and buffers about 32
/// MiB of bodies. At either limit it disconnects the client that has kept it waiting the longest, and a large
/// response waits for room. Headers must arrive within 30 s, and a body may stall for at most 10 minutes. Only 128 connections may be in their
/// TLS handshake, and a listener for metrics allows 32 in all.
///
/// # Errors
///
/// One of the server's background tasks has panicked. A panic in a request handler is propagated to the caller.
pub async fn serve_all(
    node: Node,
    listeners: Vec<Listener>,
    shutdown: impl Future<Output = ()>,
) -> io::Result<()> {
    let span = node.raw().config().span();
    serve_listeners(node, listeners, shutdown)
        .instrument(span)
        .await
}

async fn serve_listeners(
    node: Node,
    listeners: Vec<Listener>,
    shutdown: impl Future<Output = ()>,
) -> io::Result<()> {
    let alarm = Alarm::default();
    let tasks = TaskGroup::new(&alarm, node.raw().config().span());
    let paths = listeners.iter().filter_map(Listener::path).collect();
    let app = start(node, paths, &tasks).await;
    let router = version::route_versions(routes::routes(app.clone()));

    let (shutdown_sender, shutdown_started) = watch::channel(());
    let servers = listeners.into_iter().map(|listener| {
        let (router, access) = match &listener.0 {
            Transport::Unix(_) => (router.clone(), Access::FilePermissions),
            Transport::Loopback(_) => (router.clone(), Access::Loopback),
            Transport::Tls(_, tls) => (router.clone(), Access::Certificate(tls.clone())),
            Transport::Metrics(_) => (metrics::router(app.node.clone()), Access::Public),
        };
        let server = HttpServer {
            router,
            access,
            shutdown: shutdown_started.clone(),
        };
        accept_connections(listener, server)
    });

    let for_containers = serve_containers(&app, shutdown_started.clone());

    // Dropping the sender tells the listeners to stop, and the join then waits for their running requests.
    tokio::join!(join_all(servers), for_containers, async {
        tokio::select! {
            () = shutdown => {}
            () = app.detach_notes.execute_regularly(&app.node) => {}
            _ = alarm.raised() => {}
        }
        drop(shutdown_sender);
    });

    tasks.stop().await;
    alarm
        .failure()
        .map_or(Ok(()), |failure| Err(io::Error::other(failure)))
}

/// `paths` are the server's unix sockets.
async fn start(node: Node, paths: Vec<PathBuf>, tasks: &TaskGroup) -> AppState {
    crate::wording::use_docker_wording();

    blocking(|| LazyLock::force(&system::info::OS_RELEASE)).await;

    let notes = DetachNotes::next_to(paths.first().map(PathBuf::as_path));
    let sockets = ContainerSockets::new(node.data_dir(), paths);
    let app = AppState::start(node, notes, sockets, tasks.spawner());
    attached::watch(&app).await;
    tasks.spawn_loop("socket watcher", api_socket::watch(app.clone()));
    app
}

/// Serves the sockets that standalone containers mount, from when they are opened until the shutdown.
async fn serve_containers(app: &AppState, mut shutdown: watch::Receiver<()>) {
    tokio::select! {
        () = app.sockets.until_open() => {}
        _ = shutdown.changed() => return,
    }

    let server = HttpServer {
        router: version::route_versions(routes::routes(app.clone())),
        access: Access::FilePermissions,
        shutdown,
    };
    let sockets = Arc::clone(&app.sockets);
    let mut servers = Vec::new();
    for listener in blocking(move || sockets.take_listeners()).await {
        match UnixListener::from_std(listener) {
            Ok(listener) => servers.push(accept_connections(listener.into(), server.clone())),
            Err(error) => tracing::warn!(%error, "cannot serve the Docker socket of containers"),
        }
    }
    join_all(servers).await;
}

/// Serves a router that checks a token on a loopback port, with the limits of [`serve_all`].
async fn serve_to_browsers(
    listener: TcpListener,
    router: Router,
    shutdown: impl Future<Output = ()>,
) {
    let (shutdown_sender, shutdown_started) = watch::channel(());
    let server = HttpServer {
        router,
        access: Access::Token,
        shutdown: shutdown_started,
    };

    let listener = Listener(Transport::Loopback(listener));
    tokio::join!(accept_connections(listener, server), async {
        shutdown.await;
        drop(shutdown_sender);
    });
}

/// Serves the connections of a listener until the shutdown.
async fn accept_connections(listener: Listener, mut server: HttpServer) {
    let connections = Arc::new(Connections::new(server.access.max_anonymous_connections()));
    let mut tasks = JoinSet::new();
    let mut timeout_checks = interval(TIMEOUT_CHECK_INTERVAL);
    let mut make_room = pin!(connections.make_room());

    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            // Reap finished connections, and propagate a handler's panic instead of losing it.
            Some(ended) = tasks.join_next() => match ended.map_err(JoinError::try_into_panic) {
                Err(Ok(panic)) => resume_unwind(panic),
                Ok(()) | Err(Err(_)) => continue,
            },
            now = timeout_checks.tick() => {
                connections.close_expired(now);
                continue;
            }
            never = &mut make_room => match never {},
            _ = server.shutdown.changed() => break,
        };

        match accepted {
            Ok((socket, source)) => match connections.add(source) {
                Some(connection) => {
                    tasks.spawn(server.clone().serve(socket, connection).in_current_span());
                }
                None => tracing::debug!("refused a connection: all others are in use"),
            },
            // This usually means that we are out of file descriptors, so back off rather than spin.
            Err(error) => {
                if is_new_failure((), &error) {
                    tracing::warn!(%error, "cannot accept a connection to the Engine API");
                }
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }

    // Bound the wait for open connections, because event and log streams never finish on their own.
    drop(listener);
    let _ = timeout(SHUTDOWN_TIMEOUT, async {
        while tasks.join_next().await.is_some() {}
    })
    .await;
    connections.close_all();
}

/// The granularity of connection timeouts.
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);
/// Grace period for running requests at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
