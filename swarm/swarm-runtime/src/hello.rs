//! The built-in HTTP program. It answers with its task, its node and the client's address.
//!
//! `GET /` returns a line of text, and to browsers a page that asks again each second; `GET /json`
//! returns an object, `GET /bytes/N` N bytes (at most 64 MiB). After a request with the query
//! `?close` the connection is closed, so that the next one may reach another task. It answers
//! datagrams to the same port too. It listens on `$PORT`, by default 8080, and ends on SIGTERM.

use std::{
    ffi::OsString,
    io::{self, BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use nix::sys::{
    signal::Signal,
    signalfd::{SigSet, SignalFd},
};

/// First argument of the program's process.
pub(crate) const COMMAND: &str = "task-hello";

/// `task-hello <task name> <node name>`
pub(crate) fn main(args: &[OsString]) -> i32 {
    let mut args = args.iter().map(|arg| arg.to_string_lossy().into_owned());
    let (task, node) = (
        args.next().unwrap_or_default(),
        args.next().unwrap_or_default(),
    );
    let identity = Arc::new(Identity { task, node });
    let port = std::env::var("PORT")
        .ok()
        .and_then(|port| port.parse().ok())
        .unwrap_or(8080);
    match serve(port, &identity) {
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

/// Maximum number of connections at a time; further ones are closed.
const MAX_CONNECTIONS: usize = 256;
const MAX_HEAD_LEN: u64 = 8 * 1024;
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

#[expect(
    clippy::disallowed_types,
    reason = "a program of its own, not a state machine"
)]
type Socket = std::net::TcpStream;

#[expect(
    clippy::disallowed_types,
    reason = "a program of its own, not a state machine"
)]
fn serve(port: u16, identity: &Arc<Identity>) -> io::Result<()> {
    end_on_sigterm()?;
    let listener = std::net::TcpListener::bind((Ipv6Addr::UNSPECIFIED, port))
        .or_else(|_| std::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)))?;
    answer_datagrams(port, identity)?;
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
        let (identity, open) = (Arc::clone(identity), Arc::clone(&open));
        std::thread::Builder::new()
            .stack_size(64 * 1024)
            .spawn(move || {
                let _ = serve_connection(&socket, &identity);
                open.fetch_sub(1, Ordering::Relaxed);
            })?;
    }
    Ok(())
}

/// Answers any datagram with the line of text.
#[expect(
    clippy::disallowed_types,
    reason = "a program of its own, not a state machine"
)]
fn answer_datagrams(port: u16, identity: &Arc<Identity>) -> io::Result<()> {
    let socket = std::net::UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port))
        .or_else(|_| std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)))?;
    let identity = Arc::clone(identity);
    std::thread::Builder::new()
        .stack_size(64 * 1024)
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

/// Ends the process on SIGTERM. For PID 1 the kernel has no default action.
fn end_on_sigterm() -> io::Result<()> {
    let mut set = SigSet::empty();
    set.add(Signal::SIGTERM);
    set.add(Signal::SIGINT);
    set.thread_block()?; // also in all later threads
    let signals = SignalFd::new(&set)?;
    std::thread::spawn(move || {
        let _ = signals.read_signal();
        std::process::exit(0);
    });
    Ok(())
}

fn serve_connection(socket: &Socket, identity: &Identity) -> io::Result<()> {
    socket.set_read_timeout(Some(IDLE_TIMEOUT))?;
    socket.set_write_timeout(Some(IDLE_TIMEOUT))?;
    socket.set_nodelay(true)?;
    let (local, peer) = (
        canonical(socket.local_addr()?),
        canonical(socket.peer_addr()?),
    );
    let mut reader = BufReader::new(socket);
    while let Some(request) = read_request(&mut reader)? {
        let (status, kind, body) = respond(&request, identity, local, peer);
        let close = request.close;
        let connection = if close { "close" } else { "keep-alive" };
        let bytes = requested_bytes(&request.path);
        let (status, kind) = if bytes.is_some() {
            ("200 OK", "application/octet-stream")
        } else {
            (status, kind)
        };
        let length = bytes.unwrap_or(body.len() as u64);
        let head = format!(
            "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {length}\r\nConnection: {connection}\r\n\r\n"
        );
        let mut wire = socket;
        match bytes {
            _ if request.method == "HEAD" => wire.write_all(head.as_bytes())?,
            None => wire.write_all((head + &body).as_bytes())?,
            Some(length) => {
                wire.write_all(head.as_bytes())?;
                io::copy(&mut io::repeat(b'x').take(length), &mut wire)?;
            }
        }
        if close {
            break;
        }
    }
    Ok(())
}

fn respond(
    request: &Request,
    identity: &Identity,
    local: SocketAddr,
    peer: SocketAddr,
) -> (&'static str, &'static str, String) {
    let (own, client) = (local.ip(), peer.ip());
    match request.path.as_str() {
        "/json" => {
            let body = serde_json::json!({
                "task": identity.task, "node": identity.node, "address": own.to_string(),
                "client": client.to_string(), "client_port": peer.port(),
            });
            ("200 OK", "application/json", body.to_string())
        }
        "/" if request.accepts_html => ("200 OK", "text/html; charset=utf-8", PAGE.to_owned()),
        "/" => {
            let body = format!(
                "hello from {} on {} ({own}), you are {client}",
                identity.task, identity.node
            );
            ("200 OK", "text/plain; charset=utf-8", body)
        }
        _ => (
            "404 Not Found",
            "text/plain; charset=utf-8",
            "try / or /json".to_owned(),
        ),
    }
}

/// The page for browsers. It loads `/json`.
const PAGE: &str = include_str!("hello.html");

/// The number in `/bytes/N`.
fn requested_bytes(path: &str) -> Option<u64> {
    path.strip_prefix("/bytes/")?
        .parse()
        .ok()
        .filter(|length| *length <= 64 << 20)
}

#[derive(Debug)]
struct Request {
    method: String,
    path: String,
    close: bool,
    accepts_html: bool,
}

/// Reads the head of a request; requests with a body are rejected. `None` at the end of the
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
