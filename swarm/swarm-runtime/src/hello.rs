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
    io::{self, BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use nix::sys::{
    signal::Signal,
    signalfd::{SigSet, SignalFd},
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

    match serve(port, &user, &identity) {
        Ok(()) => 0,
        Err(error) => {
            eprintln!("hello: cannot serve on port {port}: {error}");
            1
        }
    }
}

#[derive(Debug)]
struct Identity {
    task: String,
    node: String,
}

/// The maximum number of concurrent connections. Any more are closed immediately.
const MAX_CONNECTIONS: usize = 256;
const MAX_HEAD_LEN: u64 = 8 * 1024;
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_BYTES_LEN: u64 = 64 * 1024 * 1024;
const STACK_SIZE: usize = 64 * 1024;

fn serve(port: u16, user: &str, identity: &Arc<Identity>) -> io::Result<()> {
    // The IPv6 sockets are dual-stack. Fall back to IPv4 on kernels without IPv6.
    let listener = TcpListener::bind((Ipv6Addr::UNSPECIFIED, port))
        .or_else(|_| TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)))?;
    let datagrams = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port))
        .or_else(|_| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)))?;

    // Drop privileges only after binding, because ports below 1024 need a capability in the host's network.
    drop_privileges(User::resolve(user)?)
        .map_err(|error| io::Error::other(format!("cannot drop privileges: {error}")))?;

    // Do this before spawning other threads, so that they inherit the signal mask.
    end_on_sigterm()?;
    answer_datagrams(datagrams, identity)?;
    eprintln!(
        "{} on {} listens on port {port}",
        identity.task, identity.node
    );

    let open = Arc::new(AtomicUsize::new(0));
    for socket in listener.incoming() {
        let Ok(socket) = socket else { continue };
        if open.fetch_add(1, Ordering::Relaxed) >= MAX_CONNECTIONS {
            open.fetch_sub(1, Ordering::Relaxed);
            continue;
        }

        let identity = Arc::clone(identity);
        let open = Arc::clone(&open);
        thread::Builder::new()
            .stack_size(STACK_SIZE)
            .spawn(move || {
                let _ = serve_connection(&socket, &identity);
                open.fetch_sub(1, Ordering::Relaxed);
            })?;
    }
    Ok(())
}

/// Replies to every UDP datagram with the greeting, on a thread of its own.
fn answer_datagrams(socket: UdpSocket, identity: &Arc<Identity>) -> io::Result<()> {
    let identity = Arc::clone(identity);

    thread::Builder::new()
        .stack_size(STACK_SIZE)
        .spawn(move || {
            let mut buffer = [0; 64];
            while let Ok((_, peer)) = socket.recv_from(&mut buffer) {
                let client = canonical(peer).ip();
                let line = format!(
                    "hello from {} on {}, you are {client}",
                    identity.task, identity.node
                );
                let _ = socket.send_to(line.as_bytes(), peer);
            }
        })?;
    Ok(())
}

/// Exits on SIGTERM or SIGINT. This has to be explicit, because default signal actions do not apply
/// to PID 1.
fn end_on_sigterm() -> io::Result<()> {
    let mut set = SigSet::empty();
    set.add(Signal::SIGTERM);
    set.add(Signal::SIGINT);
    set.thread_block()?; // also in all later threads

    let signals = SignalFd::new(&set)?;
    thread::spawn(move || {
        let _ = signals.read_signal();
        std::process::exit(0);
    });
    Ok(())
}

fn serve_connection(socket: &TcpStream, identity: &Identity) -> io::Result<()> {
    socket.set_read_timeout(Some(IDLE_TIMEOUT))?;
    socket.set_write_timeout(Some(IDLE_TIMEOUT))?;
    socket.set_nodelay(true)?;
    let local = canonical(socket.local_addr()?);
    let peer = canonical(socket.peer_addr()?);

    let mut reader = BufReader::new(socket);
    while let Some(request) = read_request(&mut reader)? {
        let response = respond(&request, identity, local, peer);
        write_response(socket, &request, response)?;
        if request.close {
            break;
        }
    }
    Ok(())
}

#[derive(Debug)]
struct Response {
    status: &'static str,
    content_type: &'static str,
    body: Body,
}

#[derive(Debug)]
enum Body {
    Text(String),
    /// This many bytes of padding.
    Filler(u64),
}

impl Response {
    fn ok(content_type: &'static str, body: Body) -> Self {
        Self {
            status: "200 OK",
            content_type,
            body,
        }
    }
}

fn respond(
    request: &Request,
    identity: &Identity,
    local: SocketAddr,
    peer: SocketAddr,
) -> Response {
    if let Some(len) = requested_bytes(&request.path) {
        return Response::ok("application/octet-stream", Body::Filler(len));
    }

    let Identity { task, node } = identity;
    let address = local.ip();
    let client = peer.ip();
    match request.path.as_str() {
        "/json" => {
            let object = serde_json::json!({
                "task": task,
                "node": node,
                "address": address.to_string(),
                "client": client.to_string(),
                "client_port": peer.port(),
            });
            Response::ok("application/json", Body::Text(object.to_string()))
        }
        "/" if request.accepts_html => {
            Response::ok("text/html; charset=utf-8", Body::Text(PAGE.to_owned()))
        }
        "/" => {
            let line = format!("hello from {task} on {node} ({address}), you are {client}");
            Response::ok(PLAIN_TEXT, Body::Text(line))
        }
        _ => Response {
            status: "404 Not Found",
            content_type: PLAIN_TEXT,
            body: Body::Text("try / or /json".to_owned()),
        },
    }
}

fn write_response(mut socket: &TcpStream, request: &Request, response: Response) -> io::Result<()> {
    let Response {
        status,
        content_type,
        body,
    } = response;
    let len = match &body {
        Body::Text(text) => text.len() as u64,
        Body::Filler(len) => *len,
    };
    let connection = if request.close { "close" } else { "keep-alive" };
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {len}\r\n\
         Connection: {connection}\r\n\r\n"
    );

    if request.method == "HEAD" {
        return socket.write_all(head.as_bytes());
    }
    match body {
        // Use a single write, because with TCP_NODELAY two writes would become two segments.
        Body::Text(text) => socket.write_all((head + &text).as_bytes()),
        Body::Filler(len) => {
            socket.write_all(head.as_bytes())?;
            io::copy(&mut io::repeat(b'x').take(len), &mut socket)?;
            Ok(())
        }
    }
}

const PLAIN_TEXT: &str = "text/plain; charset=utf-8";
/// The page for browsers. It loads `/json`.
const PAGE: &str = include_str!("hello.html");

/// The number in `/bytes/N`.
fn requested_bytes(path: &str) -> Option<u64> {
    let len = path.strip_prefix("/bytes/")?.parse().ok()?;
    (len <= MAX_BYTES_LEN).then_some(len)
}

#[derive(Debug)]
struct Request {
    method: String,
    path: String,
    close: bool,
    accepts_html: bool,
}

/// Reads the request line and headers, rejecting requests with a body. Returns `None` if the client has closed the
/// connection.
fn read_request(reader: &mut impl BufRead) -> io::Result<Option<Request>> {
    let mut head = reader.take(MAX_HEAD_LEN);
    let mut line = String::new();
    if head.read_line(&mut line)? == 0 {
        return Ok(None);
    }

    let mut words = line.split_ascii_whitespace();
    let (Some(method), Some(path), Some(version)) = (words.next(), words.next(), words.next())
    else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let (path, query) = path.split_once('?').unwrap_or((path, ""));
    let mut request = Request {
        method: method.to_owned(),
        path: path.to_owned(),
        close: version == "HTTP/1.0" || query == "close",
        accepts_html: false,
    };

    loop {
        let mut header = String::new();
        if head.read_line(&mut header)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let header = header.trim_end();
        if header.is_empty() {
            return Ok(Some(request));
        }

        let Some((name, value)) = header.split_once(':') else {
            continue;
        };
        if name.eq_ignore_ascii_case("connection") {
            request.close |= value.trim().eq_ignore_ascii_case("close");
        } else if name.eq_ignore_ascii_case("accept") {
            request.accepts_html = value.contains("text/html");
        } else if name.eq_ignore_ascii_case("content-length") && value.trim() != "0" {
            return Err(io::ErrorKind::InvalidData.into());
        }
    }
}

/// Converts IPv4-mapped IPv6 addresses (`::ffff:…`) to IPv4.
fn canonical(addr: SocketAddr) -> SocketAddr {
    SocketAddr::new(addr.ip().to_canonical(), addr.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_carries_several_requests() {
        let mut wire =
            &b"GET /json HTTP/1.1\r\nHost: x\r\n\r\nGET / HTTP/1.1\r\nConnection: close\r\n\r\n"[..];
        let first = read_request(&mut wire).unwrap().unwrap();
        assert_eq!((first.path.as_str(), first.close), ("/json", false));
        assert!(read_request(&mut wire).unwrap().unwrap().close);
        assert!(read_request(&mut wire).unwrap().is_none());
    }

    #[test]
    fn malformed_requests_and_endless_headers_are_rejected() {
        assert!(read_request(&mut &b"\x16\x03\x01\n"[..]).is_err());
        let endless = [b"GET / HTTP/1.1\r\n".as_slice(), &vec![b'a'; 64 * 1024]].concat();
        assert!(read_request(&mut endless.as_slice()).is_err());
    }
}
