//! Forwards the connections of a TCP port.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::Route;

/// Runs until it is cancelled. Established connections continue after that.
pub(super) async fn serve(listener: std::net::TcpListener, route: Arc<Route>) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;

    loop {
        let Ok((user, _)) = listener.accept().await else {
            sleep(Duration::from_millis(100)).await; // too many open files
            continue;
        };
        let permit = Arc::clone(&route.permits).acquire_owned().await;

        let route = Arc::clone(&route);
        tokio::spawn(async move {
            // After an error, the user's program sees a closed connection.
            let _ = forward(user, route).await;
            drop(permit);
        });
    }
}

async fn forward(mut user: TcpStream, route: Arc<Route>) -> io::Result<()> {
    let stream = spawn_blocking(move || connect(&route)).await??;
    let mut server = TcpStream::from_std(stream)?;
    tokio::io::copy_bidirectional(&mut user, &mut server).await?;
    Ok(())
}

/// Tries the nodes in turn, and remembers the one that accepts.
fn connect(route: &Route) -> io::Result<std::net::TcpStream> {
    let nodes = &route.demo.nodes;
    let preferred = *route.node.borrow();
    let first = nodes.iter().position(|node| node.addr == preferred);
    let candidates = nodes.iter().cycle().skip(first.unwrap_or_default());

    let mut last_error = io::ErrorKind::NotFound.into();
    for node in candidates.take(CONNECT_ATTEMPTS.max(nodes.len())) {
        let target = SocketAddr::from((node.addr, route.port));
        let client = &route.demo.client;

        // A socket stays in the namespace where it was created, so only the connect has to run on the client host.
        let connected =
            client.run(|| std::net::TcpStream::connect_timeout(&target, CONNECT_TIMEOUT));

        match connected.flatten() {
            Ok(stream) => {
                route.node.send_replace(node.addr);
                stream.set_nonblocking(true)?;
                return Ok(stream);
            }
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// A node that does not accept a connection within this time is skipped.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// Until the swarm notices a power failure, the surviving nodes still forward some connections to the dead tasks, so
/// one attempt per node is not enough.
const CONNECT_ATTEMPTS: usize = 16;
