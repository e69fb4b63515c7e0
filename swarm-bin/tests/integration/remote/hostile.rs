//! Clients that are slow, or send what they should not.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use test_harness::{cannot_run, scaled, wait_until};

use super::{Daemon, PORT, TIMEOUT, TLS_CLIENT, WITH_TLS};

#[test(slow, namespaces, programs("ip", "openssl"))]
fn malformed_and_oversized_requests_get_errors() {
    let daemon = Daemon::start("");
    let deep = "[".repeat(100_000);
    let chunked = "POST /configs/create HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n";

    for (request, status) in [
        ("\u{1}\u{2}\r\n\r\n".to_owned(), 400),
        ("GET /nodes/%ff%00 HTTP/1.1\r\n\r\n".to_owned(), 400),
        ("GET /nodes?filters=%7B HTTP/1.1\r\n\r\n".to_owned(), 400),
        (
            "POST /configs/create HTTP/1.1\r\nContent-Length: -1\r\n\r\n".to_owned(),
            400,
        ),
        (
            format!("GET /info HTTP/1.1\r\nA: {}", "a".repeat(200_000)),
            431,
        ),
        (format!("{chunked}zz\r\n"), 400),
        (format!("{chunked}fffffff\r\n{}", " ".repeat(5 << 20)), 413),
        (post_head(deep.len()) + &deep, 400),
        (post_head(1 << 60) + &" ".repeat(5 << 20), 413),
    ] {
        let mut socket = connect(&daemon);
        let _ = socket.write_all(request.as_bytes()); // the daemon may answer before the end
        assert_eq!(read_status(&mut socket), status, "{request:.60}");
    }
    assert_manager_works(&daemon, "-H unix://$PWD/sock", "after");
}

#[test(variant, namespaces, programs("ip", "openssl"))]
fn thousands_of_slow_clients_take_bounded_memory_and_descriptors() {
    raise_file_limit();
    let daemon = Daemon::start(WITH_TLS);
    let config = format!(r#"{{"Name":"large","Data":"{}"}}"#, "AAAA".repeat(150_000));
    let mut socket = send(&daemon, &(post_head(config.len()) + &config));
    assert_eq!(read_status(&mut socket), 201);

    let mut events = send(&daemon, "GET /events HTTP/1.1\r\n\r\n");
    assert_eq!(read_status(&mut events), 200);
    let descriptors = descriptor_count(&daemon);
    let memory = peak_memory(&daemon);

    // Without a limit, the bodies and the answers would each take 300 MB.
    let slow_headers = "GET /info HTTP/1.1\r\nHost: a".to_owned();
    let slow_body = post_head(4 << 20) + &" ".repeat(300_000);
    let never_reads = "GET /configs/large HTTP/1.1\r\n\r\n".to_owned();
    let mut clients = Vec::new();
    let mut handshakes = Vec::new();

    for (name, request, count) in [
        ("headers", slow_headers, 1200),
        ("bodies", slow_body, 1000),
        ("readers", never_reads, 500),
    ] {
        for _ in 0..count {
            let mut socket = send(&daemon, &request);
            if name == "readers" {
                assert_eq!(read_status(&mut socket), 200);
            }
            clients.push(socket);
        }
        assert_manager_works(&daemon, "-H unix://$PWD/sock", name);
    }
    for _ in 0..1200 {
        let mut socket = TcpStream::connect(("127.0.0.1", PORT)).unwrap();
        socket.write_all(UNFINISHED_HANDSHAKE).unwrap();
        handshakes.push(socket);
    }
    assert_manager_works(&daemon, TLS_CLIENT, "handshakes");

    let added = descriptor_count(&daemon) - descriptors;
    assert!(added <= 1024 + 128 + 16, "{added} descriptors");
    let added = peak_memory(&daemon) - memory;
    assert!(added < 150 << 20, "{added} bytes");

    // The stream was quiet for longer than all of them, but its client was not slow.
    let mut text = String::new();
    while !text.contains("handshakes") {
        let mut buffer = [0; 4096];
        let len = events.read(&mut buffer).unwrap();
        assert!(len > 0, "{text}");
        text.push_str(&String::from_utf8_lossy(&buffer[..len]));
    }

    drop((clients, handshakes));
    wait_until("the connections are closed", TIMEOUT, || {
        descriptor_count(&daemon) <= descriptors + 16
    });
}

#[test(slow, namespaces, programs("ip", "openssl"))]
fn large_responses_reach_all_readers_and_take_bounded_memory_for_the_others() {
    let daemon = Daemon::start("");
    let config = format!(r#"{{"Name":"large","Data":"{}"}}"#, "AAAA".repeat(330_000));
    let mut socket = send(&daemon, &(post_head(config.len()) + &config));
    assert_eq!(read_status(&mut socket), 201);
    let memory = peak_memory(&daemon);

    // Each group asks for more than the limit, and all at once.
    let request = "GET /configs HTTP/1.1\r\nConnection: close\r\n\r\n";
    let _never_read = Vec::from_iter((0..70).map(|_| send(&daemon, request)));
    std::thread::scope(|scope| {
        for _ in 0..30 {
            scope.spawn(|| {
                let mut response = String::new();
                send(&daemon, request)
                    .read_to_string(&mut response)
                    .unwrap();
                assert!(response.len() > config.len(), "{} bytes", response.len());
            });
        }
    });

    // The allocator, and the responses that are being built, add to the 32 MiB.
    let added = peak_memory(&daemon) - memory;
    assert!(added < 64 << 20, "{added} bytes");
}

#[test(slow, namespaces, programs("ip", "openssl"))]
fn unfinished_headers_and_handshakes_time_out() {
    let daemon = Daemon::start(WITH_TLS);
    let mut handshake = TcpStream::connect(("127.0.0.1", PORT)).unwrap();
    handshake.write_all(UNFINISHED_HANDSHAKE).unwrap();
    handshake.set_read_timeout(Some(3 * TIMEOUT)).unwrap();

    // More bytes do not extend the time.
    let mut headers = send(&daemon, "GET /info HTTP/1.1\r\nHost: ");
    wait_until("the daemon closes the connection", 3 * TIMEOUT, || {
        std::thread::sleep(Duration::from_millis(200));
        headers.write_all(b"a").is_err()
    });

    let end = handshake.read_to_end(&mut Vec::new());
    assert!(!end.is_err_and(|error| error.kind() == ErrorKind::WouldBlock));
}

/// Changes the swarm through a new connection.
fn assert_manager_works(daemon: &Daemon, options: &str, name: &str) {
    let line = format!("swarm-bin {options} network create -d overlay {name}");
    daemon.shell(&line).expect_success();
}

fn connect(daemon: &Daemon) -> UnixStream {
    let socket = UnixStream::connect(daemon.socket()).unwrap();
    socket.set_read_timeout(Some(scaled(TIMEOUT))).unwrap();
    socket.set_write_timeout(Some(scaled(TIMEOUT))).unwrap();
    socket
}

fn send(daemon: &Daemon, request: &str) -> UnixStream {
    let mut socket = connect(daemon);
    socket.write_all(request.as_bytes()).unwrap();
    socket
}

fn post_head(len: usize) -> String {
    format!(
        "POST /configs/create HTTP/1.1\r\nContent-Type: application/json\r\nContent-Length: {len}\r\n\r\n"
    )
}

fn read_status(socket: &mut UnixStream) -> u16 {
    let mut start = [0; "HTTP/1.1 200".len()];
    socket.read_exact(&mut start).unwrap();
    String::from_utf8_lossy(&start[9..]).parse().unwrap()
}

fn descriptor_count(daemon: &Daemon) -> usize {
    fs::read_dir(format!("/proc/{}/fd", daemon.pid))
        .unwrap()
        .count()
}

/// In bytes.
fn peak_memory(daemon: &Daemon) -> usize {
    let status = fs::read_to_string(format!("/proc/{}/status", daemon.pid)).unwrap();
    let line = status
        .lines()
        .find(|line| line.starts_with("VmHWM:"))
        .unwrap();
    line.split_whitespace()
        .nth(1)
        .unwrap()
        .parse::<usize>()
        .unwrap()
        << 10
}

fn raise_file_limit() {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    if hard < 4096 {
        cannot_run("needs 4,096 open files");
    }
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).unwrap();
}

/// The header of a TLS record, without its content.
const UNFINISHED_HANDSHAKE: &[u8] = &[22, 3, 1, 2, 0];
