//! The HTTP server.

use std::future::Future;
use std::io;
use std::time::Duration;

use axum::Router;
use swarm_node::Node;
use tokio::net::UnixListener;
use tokio::sync::oneshot::{self, error::RecvError};

use crate::app::AppState;
use crate::attachments::DetachNotes;
use crate::{routes, version};

/// Returns the Engine API of a node as a router, for programs with their own server.
///
/// # Panics
///
/// Outside of a tokio runtime.
pub fn router(node: Node) -> Router {
    version::route_versions(routes::routes(AppState::start(
        node,
        DetachNotes::default(),
    )))
}

/// Serves the Engine API of a node until `shutdown` completes. Requests that are still running are
/// aborted two seconds later. It also executes the requests to detach that plugins have left next
/// to the socket.
///
/// ```no_run
/// use swarm_node::{Node, NodeConfig};
///
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let node = Node::start(NodeConfig::new("/var/lib/swarm")).await?;
/// swarm_docker::serve(node, swarm_docker::listen("/run/swarm.sock")?, std::future::pending()).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// The listener failed.
pub async fn serve(
    node: Node,
    listener: UnixListener,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let notes = DetachNotes::next_to(listener.local_addr()?.as_pathname());
    let app = AppState::start(node, notes);
    let router = version::route_versions(routes::routes(app.clone()));

    let (shutdown_sender, shutdown_started) = oneshot::channel();
    let server = axum::serve(listener, router).with_graceful_shutdown(async move {
        shutdown.await;
        let _ = shutdown_sender.send(()); // fails if the server has ended
    });

    tokio::select! {
        result = server => result,
        Ok(()) = shutdown_timeout(shutdown_started) => Ok(()),
        () = app.detach_notes.execute_regularly(&app.node) => Ok(()),
    }
}

/// Completes [`SHUTDOWN_TIMEOUT`] after the shutdown has started. Streams of events and logs would
/// never end by themselves.
async fn shutdown_timeout(started: oneshot::Receiver<()>) -> Result<(), RecvError> {
    started.await?;
    tokio::time::sleep(SHUTDOWN_TIMEOUT).await;
    Ok(())
}

/// Time for which running requests may continue after the shutdown has started.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
