//! The clients and servers in the namespaces of two tasks.

#![expect(
    clippy::disallowed_types,
    reason = "clients with blocking sockets, as most programs have"
)]

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::Duration;

use overlay_linux::netns::NetNs;
use swarm_client::clock;
use swarm_client::system_error::Context as _;
use swarm_demo::wait_until;

use crate::error::BenchError;

/// Clients that send one request after the other, until this is dropped.
#[derive(Debug)]
pub(super) struct Load {
    /// What each client has seen since the last outcome.
    clients: Vec<Arc<Mutex<Outcome>>>,
}

/// The ended requests of some time.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) requests: u32,
    /// Their number by client and error.
    pub(super) failures: BTreeMap<String, u32>,
    pub(super) longest: Duration,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    DnsOverUdp,
    DnsOverTcp,
    NewConnection,
    LastingConnection,
    Datagram,
}

/// Sends one kind of request from the namespace of its thread.
struct Client {
    kind: Kind,
    /// The service of the other task.
    peer: &'static str,
    /// Its virtual IP, with the port of its servers.
    addr: SocketAddr,
    connection: Option<TcpStream>,
}

impl Load {
    /// Starts servers and clients in each namespace. It comes with the other task's service.
    ///
    /// # Errors
    ///
    /// The tasks do not reach each other.
    pub(super) async fn start(tasks: [(NetNs, &'static str); 2]) -> Result<Self, BenchError> {
        for (netns, _) in &tasks {
            let started = netns.run(start_servers).flatten();
            started.context("start the servers of a task")?;
        }

        let mut clients = Vec::new();
        for (netns, peer) in &tasks {
            let addr = wait_until("the tasks reach each other", START_TIMEOUT, async || {
                let reached = netns.run(|| reach(peer)).flatten();
                reached.map_err(|error| error.to_string())
            });
            let (addr, _) = addr.await?;

            for kind in Kind::ALL {
                let client = Client {
                    kind,
                    peer,
                    addr,
                    connection: None,
                };
                let outcome = Arc::default();
                let recorder = Arc::downgrade(&outcome);

                // A thread inherits the namespace.
                let started = netns.run(|| thread::spawn(move || client.run(&recorder)));
                started.context("start a client")?;
                clients.push(outcome);
            }
        }
        Ok(Self { clients })
    }

    /// Waits for the requests that are on their way, and returns all since the last call.
    ///
    /// # Errors
    ///
    /// A client hangs.
    pub(super) async fn take_outcome(&self) -> Result<Outcome, BenchError> {
        let mut total = Outcome::default();
        for client in &self.clients {
            let before = lock(client).requests;
            wait_until("a request ends", START_TIMEOUT, async || {
                let has_ended = lock(client).requests > before;
                has_ended.then_some(()).ok_or_else(|| "it waits".to_owned())
            })
            .await?;

            let outcome = std::mem::take(&mut *lock(client));
            total.requests += outcome.requests;
            total.failures.extend(outcome.failures);
            total.longest = total.longest.max(outcome.longest);
        }
        Ok(total)
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let longest = self.longest.as_millis();
        write!(f, "{} requests   longest {longest} ms", self.requests)?;
        for (failure, count) in &self.failures {
            write!(f, "\n  {count} failed: {failure}")?;
        }
        Ok(())
    }
}

impl Kind {
    const ALL: [Self; 5] = [
        Self::DnsOverUdp,
        Self::DnsOverTcp,
        Self::NewConnection,
        Self::LastingConnection,
        Self::Datagram,
    ];
}

impl Client {
    fn run(mut self, recorder: &Weak<Mutex<Outcome>>) {
        while let Some(outcome) = recorder.upgrade() {
            let start = clock::now();
            let result = self.request();

            let mut outcome = lock(&outcome);
            outcome.requests += 1;
            outcome.longest = outcome.longest.max(start.elapsed());
            if let Err(error) = result {
                let failure = format!("{:?} for {}: {error}", self.kind, self.peer);
                *outcome.failures.entry(failure).or_default() += 1;
            }

            drop(outcome);
            thread::sleep(PAUSE);
        }
    }

    fn request(&mut self) -> io::Result<()> {
        // Unlike the virtual IP, this name needs the task's endpoint.
        let query = query(&["tasks", self.peer]);

        match self.kind {
            Kind::DnsOverUdp => address_in(&exchange_datagram(DNS_SERVER, &query)?).map(drop),
            Kind::DnsOverTcp => address_in(&exchange(&connect(DNS_SERVER)?, &query)?).map(drop),
            Kind::NewConnection => exchange(&connect(self.addr)?, &query).map(drop),
            Kind::Datagram => exchange_datagram(self.addr, &query).map(drop),
            Kind::LastingConnection => {
                let connection = match self.connection.take() {
                    Some(connection) => connection,
                    None => connect(self.addr)?,
                };
                exchange(&connection, &query)?;
                self.connection = Some(connection);
                Ok(())
            }
        }
    }
}

/// Sends back what arrives over TCP and UDP in this thread's namespace.
#[expect(
    clippy::indexing_slicing,
    reason = "a read returns at most the length of its buffer"
)]
fn start_servers() -> io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT))?;
    thread::spawn(move || {
        while let Ok((stream, _)) = listener.accept() {
            thread::spawn(move || io::copy(&mut &stream, &mut &stream));
        }
    });

    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT))?;
    thread::spawn(move || {
        let mut buffer = [0; 512];
        while let Ok((len, client)) = socket.recv_from(&mut buffer) {
            let _ = socket.send_to(&buffer[..len], client);
        }
    });
    Ok(())
}

/// The address of a service's servers, if they answer there.
fn reach(service: &str) -> io::Result<SocketAddr> {
    let answer = exchange_datagram(DNS_SERVER, &query(&[service]))?;
    let addr = SocketAddr::from((address_in(&answer)?, PORT));
    exchange(&connect(addr)?, b"?")?;
    Ok(addr)
}

fn connect(to: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&to, REQUEST_TIMEOUT)?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    Ok(stream)
}

/// Each message follows its length, as in DNS.
fn exchange(mut stream: &TcpStream, message: &[u8]) -> io::Result<Vec<u8>> {
    let len = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&len.to_be_bytes(), message].concat())?;

    let mut len = [0; 2];
    stream.read_exact(&mut len)?;
    let mut answer = vec![0; u16::from_be_bytes(len).into()];
    stream.read_exact(&mut answer)?;
    Ok(answer)
}

/// The socket is connected, so it sees an ICMP error.
fn exchange_datagram(to: SocketAddr, message: &[u8]) -> io::Result<Vec<u8>> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    socket.connect(to)?;
    socket.send(message)?;

    let mut answer = vec![0; 512];
    let len = socket.recv(&mut answer)?;
    answer.truncate(len);
    Ok(answer)
}

/// A query for an A record.
fn query(labels: &[&str]) -> Vec<u8> {
    let mut packet = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0".to_vec();
    for label in labels {
        packet.push(label.len().try_into().unwrap_or_default());
        packet.extend(label.bytes());
    }
    packet.extend(b"\0\0\x01\0\x01");
    packet
}

/// The address in an answer with one record.
fn address_in(answer: &[u8]) -> io::Result<Ipv4Addr> {
    match *answer {
        [_, _, _, _, _, _, 0, 1, .., a, b, c, d] => Ok(Ipv4Addr::new(a, b, c, d)),
        _ => Err(io::Error::other("the answer has no address")),
    }
}

fn lock(outcome: &Mutex<Outcome>) -> MutexGuard<'_, Outcome> {
    outcome.lock().unwrap_or_else(PoisonError::into_inner)
}

const DNS_SERVER: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11)), 53);
const PORT: u16 = 7;
/// The time from an answer to the client's next request.
const PAUSE: Duration = Duration::from_millis(10);
/// That of glibc's resolver.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const START_TIMEOUT: Duration = Duration::from_secs(30);
