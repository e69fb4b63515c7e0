//! The time until another node reaches a new container by its name.
#![expect(clippy::disallowed_types, reason = "the benchmark is a real client")]

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::panic::resume_unwind;
use std::thread;
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, MessageType, OpCode, Query};
use hickory_proto::rr::{Name, RecordType};
use serde_json::Value;
use swarm_client::clock;
use swarm_client::system_error::Context as _;

use super::PAUSE;
use super::plugin::{Container, Operation};
use super::testbed::Testbed;
use crate::error::BenchError;
use crate::json::text;

/// Adds `count` containers on the worker, one at a time. Returns for each the milliseconds from the
/// start of ADD until a container on the manager is connected to it.
///
/// # Errors
///
/// A call failed, or a container was not reached.
pub(super) fn measure(testbed: &Testbed, count: u16) -> Result<Vec<f64>, BenchError> {
    let client = testbed.create_container()?;
    let result = testbed.other_node.call(Operation::Add, &client)?;
    let dns_server = dns_server(&result)
        .ok_or_else(|| BenchError::program("ADD", format!("no DNS server in {result}")))?;

    let mut times = Vec::new();
    for _ in 0..count {
        let server = testbed.create_container()?;
        thread::sleep(PAUSE);
        times.push(add_and_reach(testbed, &server, &client, dns_server)?);
        testbed.overlay.call(Operation::Del, &server)?;
    }

    testbed.other_node.call(Operation::Del, &client)?;
    Ok(times)
}

fn dns_server(result: &str) -> Option<IpAddr> {
    let result: Value = serde_json::from_str(result).ok()?;
    text(&result, "/dns/nameservers/0").parse().ok()
}

fn add_and_reach(
    testbed: &Testbed,
    server: &Container,
    client: &Container,
    dns_server: IpAddr,
) -> Result<f64, BenchError> {
    let listener = server.netns.run(|| TcpListener::bind(("0.0.0.0", PORT)));
    let _listener = listener.flatten().context("listen in a container")?;

    let plugin = &testbed.overlay;
    let begin = clock::now();
    thread::scope(|scope| {
        let add = scope.spawn(|| plugin.call(Operation::Add, server));
        let reached = client.netns.run(|| {
            let addr = resolve(dns_server, &server.name, begin + TIMEOUT)?;
            connect(SocketAddr::new(addr, PORT), begin + TIMEOUT)?;
            Ok(begin.elapsed().as_secs_f64() * 1e3)
        });

        add.join().unwrap_or_else(|panic| resume_unwind(panic))?;
        Ok(reached.flatten().context("reach a container by its name")?)
    })
}

/// Asks again and again until the name has an address.
#[expect(
    clippy::indexing_slicing,
    reason = "a read returns at most the length of its buffer"
)]
fn resolve(dns_server: IpAddr, name: &str, deadline: Instant) -> io::Result<IpAddr> {
    let name = Name::from_ascii(name).map_err(io::Error::other)?;
    let mut query = Message::new(1, MessageType::Query, OpCode::Query);
    query.add_query(Query::query(name, RecordType::A));
    let query = query.to_vec().map_err(io::Error::other)?;

    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.connect((dns_server, 53))?;
    socket.set_read_timeout(Some(RETRY_INTERVAL))?;

    let mut buffer = [0; 512];
    while clock::now() < deadline {
        socket.send(&query)?;
        let Ok(len) = socket.recv(&mut buffer) else {
            continue;
        };
        if let Some(addr) = first_address(&buffer[..len]) {
            return Ok(addr);
        }
        thread::sleep(RETRY_INTERVAL);
    }

    Err(io::Error::other("the name has no address"))
}

fn first_address(response: &[u8]) -> Option<IpAddr> {
    let response = Message::from_vec(response).ok()?;
    response.answers.first()?.data.ip_addr()
}

/// Tries new connections, because the kernel would repeat a lost SYN only after a second.
fn connect(addr: SocketAddr, deadline: Instant) -> io::Result<()> {
    loop {
        match TcpStream::connect_timeout(&addr, RETRY_INTERVAL) {
            Ok(_) => return Ok(()),
            Err(error) if clock::now() > deadline => return Err(error),
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {}
            Err(_) => thread::sleep(RETRY_INTERVAL),
        }
    }
}

const PORT: u16 = 80;
const RETRY_INTERVAL: Duration = Duration::from_millis(2);
const TIMEOUT: Duration = Duration::from_secs(20);
