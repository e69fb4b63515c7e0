//! The built-in HTTP server, which responds with its task, its node and the client's address.
//!
//! - `GET /` returns a line of text or, to a browser, a page that refreshes every second.
//! - `GET /json` returns the same information as JSON.
//! - `GET /bytes/N` returns N bytes, up to 64 MiB.
//!
//! Adding `?close` closes the connection afterwards, so that the next request can reach another
//! task. The server listens on `$PORT` (default 8080), where it also answers UDP datagrams, and
//! exits on SIGTERM.
//!
//! The program drops all privileges as soon as it has bound its sockets.
#![expect(
    clippy::disallowed_types,
    reason = "a program of its own, not a state machine"
)]

use std::{
    ffi::OsString,
    io, iter,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures_util::stream;
use http_body_util::{BodyExt as _, StreamBody, combinators::BoxBody};
use hyper::{
    Request, Response, StatusCode,
    body::{Bytes, Frame, Incoming},
    header::{ACCEPT, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HeaderValue},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use nix::sys::signal::{SigSet, Signal};
use socket2::SockRef;
use tokio::{
    net::{TcpListener, TcpStream, UdpSocket},
    signal::unix::{SignalKind, signal},
    task::JoinSet,
};

use crate::user::{User, drop_privileges};

/// First argument of the program's process.
pub(crate) const COMMAND: &str = "task-hello";

/// `task-hello <task name> <node name> <user>`
pub(crate) fn main(args: &[OsString]) -> i32 {
    let mut args = args.iter().map(|arg| arg.to_string_lossy().into_owned());
    let task = args.next().unwrap_or_default();
    let node = args.next().unwrap_or_default();
    let user = args.next().unwrap_or_default();
    let identity = Arc::new(Identity { task, node });
    let port = std::env::var("PORT")
        .ok()
        .and_then(|port| port.parse().ok())
        .unwrap_or(8080);

    match run(port, &user, &identity) {
        Ok(()) => 0,
        Err(error) => {
            eprintln!("hello: cannot serve on port {port}: {error}");
            1
        }
    }
}

/// The signals on which the program exits. As PID 1 it would lose those that come before it has its handlers, unless
/// they are blocked from its start.
pub(crate) fn stop_signals() -> SigSet {
    Signal::SIGTERM | Signal::SIGINT
}

#[derive(Debug)]
struct Identity {
    task: String,
    node: String,
}

fn run(port: u16, user: &str, identity: &Arc<Identity>) -> io::Result<()> {
    // The IPv6 sockets are dual-stack. Fall back to IPv4 on kernels without IPv6.
    let addresses: &[SocketAddr] = &[
        (Ipv6Addr::UNSPECIFIED, port).into(),
        (Ipv4Addr::UNSPECIFIED, port).into(),
    ];
    let listener = std::net::TcpListener::bind(addresses)?;
    let datagrams = std::net::UdpSocket::bind(addresses)?;
    listener.set_nonblocking(true)?;
    datagrams.set_nonblocking(true)?;

    // Drop privileges only after binding, because ports below 1024 need a capability in the host's network.
    drop_privileges(User::resolve(user)?)
        .map_err(|error| io::Error::other(format!("cannot drop privileges: {error}")))?;

    // The embedding program may call us from an async `main`, whose thread cannot run a second runtime.
    let identity = Arc::clone(identity);
    let server = std::thread::Builder::new().spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime
            .block_on(async { serve(listener.try_into()?, datagrams.try_into()?, identity).await })
    })?;
    server.join().expect("the server does not panic")
}

async fn serve(
    listener: TcpListener,
    datagrams: UdpSocket,
    identity: Arc<Identity>,
) -> io::Result<()> {
    // Default signal actions do not apply to PID 1.
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    stop_signals().thread_unblock()?;

    let port = listener.local_addr()?.port();
    eprintln!(
        "{} on {} listens on port {port}",
        identity.task, identity.node
    );

    tokio::select! {
        () = accept(listener, &identity) => Ok(()),
        failed = answer_datagrams(datagrams, &identity) => failed,
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
    }
}

async fn answer_datagrams(socket: UdpSocket, identity: &Identity) -> io::Result<()> {
    let Identity { task, node } = identity;
    loop {
        let (_, peer) = socket.recv_from(&mut [0; 64]).await?;
        let client = peer.ip().to_canonical();
        let line = format!("hello from {task} on {node}, you are {client}");

        // An unreachable client is no reason to stop serving the others.
        let _ = socket.send_to(line.as_bytes(), peer).await;
    }
}

async fn accept(listener: TcpListener, identity: &Arc<Identity>) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((socket, _)) = listener.accept().await else {
            continue;
        };

        while connections.try_join_next().is_some() {}
        if connections.len() < MAX_CONNECTIONS {
            connections.spawn(serve_connection(socket, Arc::clone(identity)));
        }
    }
}

async fn serve_connection(socket: TcpStream, identity: Arc<Identity>) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let local = socket.local_addr()?;
    let peer = socket.peer_addr()?;

    let service = service_fn(|request| {
        let mut response = respond(&request, &identity, local, peer);
        if request.uri().query() == Some("close") {
            response
                .headers_mut()
                .insert(CONNECTION, HeaderValue::from_static("close"));
        }
        async { Ok::<_, !>(response) }
    });

    // Neither a silent client nor one that stops reading may keep its connection indefinitely.
    SockRef::from(&socket).set_tcp_user_timeout(Some(IDLE_TIMEOUT))?;
    http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .max_buf_size(MAX_HEAD_LEN)
        .half_close(true)
        .title_case_headers(true)
        .serve_connection(TokioIo::new(socket), service)
        .await
        .map_err(io::Error::other)
}

fn respond(
    request: &Request<Incoming>,
    identity: &Identity,
    local: SocketAddr,
    peer: SocketAddr,
) -> Response<BoxBody<Bytes, !>> {
    let path = request.uri().path();
    if let Some(len) = requested_bytes(path) {
        return filler(len);
    }

    let Identity { task, node } = identity;
    let address = local.ip().to_canonical();
    let client = peer.ip().to_canonical();
    match path {
        "/json" => {
            let object = serde_json::json!({
                "task": task,
                "node": node,
                "address": address,
                "client": client,
                "client_port": peer.port(),
            });
            text(StatusCode::OK, "application/json", &object.to_string())
        }
        "/" if accepts_html(request) => text(StatusCode::OK, "text/html; charset=utf-8", PAGE),
        "/" => {
            let line = format!("hello from {task} on {node} ({address}), you are {client}");
            text(StatusCode::OK, PLAIN_TEXT, &line)
        }
        _ => text(StatusCode::NOT_FOUND, PLAIN_TEXT, "try / or /json"),
    }
}

/// The number in `/bytes/N`.
fn requested_bytes(path: &str) -> Option<usize> {
    let len = path.strip_prefix("/bytes/")?.parse().ok()?;
    (len <= MAX_BYTES_LEN).then_some(len)
}

fn accepts_html(request: &Request<Incoming>) -> bool {
    let types = request
        .headers()
        .get(ACCEPT)
        .and_then(|value| value.to_str().ok());
    types.is_some_and(|types| types.contains("text/html"))
}

/// Repeats one chunk, so that a long response takes no memory.
fn filler(len: usize) -> Response<BoxBody<Bytes, !>> {
    let chunk = Bytes::from_static(&[b'x'; 8192]);
    let rest = chunk.slice(..len % chunk.len());
    let frames = iter::repeat_n(chunk.clone(), len / chunk.len())
        .chain([rest])
        .map(|bytes| Ok(Frame::data(bytes)));

    Response::builder()
        .header(CONTENT_TYPE, "application/octet-stream")
        .header(CONTENT_LENGTH, len)
        .body(StreamBody::new(stream::iter(frames)).boxed())
        .expect("the headers are valid")
}

fn text(status: StatusCode, content_type: &'static str, body: &str) -> Response<BoxBody<Bytes, !>> {
    Response::builder()
        .status(status)
        .header(CONTENT_TYPE, content_type)
        .body(body.to_owned().boxed())
        .expect("the header is valid")
}

/// The maximum number of concurrent connections. Any more are closed immediately.
const MAX_CONNECTIONS: usize = 256;
const MAX_HEAD_LEN: usize = 8 * 1024;
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_BYTES_LEN: usize = 64 * 1024 * 1024;
const PLAIN_TEXT: &str = "text/plain; charset=utf-8";
/// The page for browsers. It loads `/json`.
const PAGE: &str = include_str!("hello.html");

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[test]
    fn a_connection_carries_several_requests() {
        let received = exchange(
            "GET /json HTTP/1.1\r\n\r\nGET /bytes/20000?close HTTP/1.1\r\n\r\nGET / HTTP/1.1\r\n\r\n",
        );
        assert!(received.contains(r#""client":"127.0.0.1""#), "{received}");
        assert!(received.ends_with(&format!("\n{}", "x".repeat(20000))));
    }

    #[test]
    fn malformed_requests_and_endless_headers_are_rejected() {
        assert!(exchange("\x16\x03\x01\n").starts_with("HTTP/1.1 400"));
        let endless = format!("{:a<MAX_HEAD_LEN$}", "GET / HTTP/1.1\r\n");
        assert!(exchange(&endless).starts_with("HTTP/1.1 431"));
    }

    #[tokio::main(flavor = "current_thread")]
    async fn exchange(requests: &str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        client.write_all(requests.as_bytes()).await.unwrap();

        let identity = Arc::new(Identity {
            task: "web.1".into(),
            node: "node01".into(),
        });
        let mut received = String::new();
        tokio::select! {
            () = accept(listener, &identity) => unreachable!(),
            read = client.read_to_string(&mut received) => read.unwrap(),
        };
        received
    }
}
