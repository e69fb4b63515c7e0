//! Makes the demo's published ports available on `localhost`, since its nodes live in a separate network.
//!
//! ```text
//!   localhost:8081 ─▶ a thread in the user's network ─▶ the demo's client ─▶ port 8081 of a node
//! ```
//!
//! The thread has to start before the supervisor enters its own network namespace, because an unprivileged
//! process cannot switch back.
#![expect(
    clippy::disallowed_types,
    reason = "a driver: it has sockets in two networks"
)]

mod published;
mod tcp;
mod udp;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{fs, io, thread};

use overlay_lab::Host;
use swarm_client::clock;
use tokio::sync::{Semaphore, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

use self::published::{Port, Protocol, PublishedPorts};
use crate::topology::{DemoNode, SERVICE_PORT};

/// A handle to the thread that listens in the user's network namespace.
#[derive(Debug)]
pub(crate) struct Forwarder {
    demo: mpsc::Sender<Demo>,
    /// The local port that is forwarded to [`SERVICE_PORT`].
    port: u16,
}

/// What the forwarder needs to know of a running demo.
#[derive(Debug)]
pub(crate) struct Demo {
    /// The host from which the nodes are reached.
    pub(crate) client: Host,
    pub(crate) nodes: Vec<DemoNode>,
    /// The demo's directory, for [`PORTS_FILE`].
    pub(crate) dir: PathBuf,
}

/// The file in the directory of a demo that lists the forwarded ports.
pub(crate) const PORTS_FILE: &str = "ports";

/// Where the connections of a local port go.
#[derive(Debug)]
struct Route {
    demo: Arc<Demo>,
    port: u16,
    /// The node to try first.
    node: watch::Sender<Ipv4Addr>,
    /// Limits the total number of TCP connections and UDP flows across all ports.
    permits: Arc<Semaphore>,
}

enum Listener {
    Tcp(TcpListener),
    Udp(UdpSocket),
}

/// The open local ports.
struct Forwards {
    demo: Arc<Demo>,
    permits: Arc<Semaphore>,
    open: BTreeMap<Port, Forward>,
    tasks: JoinSet<io::Result<()>>,
    /// The content of [`PORTS_FILE`].
    list: String,
}

struct Forward {
    local_port: u16,
    route: Arc<Route>,
    task: AbortHandle,
}

impl Forwarder {
    /// Opens the local port for port 8080, which stays open while the demo runs. Call it before the
    /// process enters another network namespace.
    ///
    /// # Errors
    ///
    /// No port is free, or no thread can be started.
    pub(crate) fn bind() -> io::Result<Self> {
        let listener = Listener::bind(DEMO_PORT)?;
        let port = listener.port()?;

        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build()?;
        let (demo, started) = mpsc::channel();
        thread::Builder::new().spawn(move || {
            if let Ok(demo) = started.recv() {
                runtime.block_on(forward(demo, listener));
            }
        })?;

        Ok(Self { demo, port })
    }

    /// The address to open in a browser.
    pub(crate) fn url(&self) -> String {
        format!("http://localhost:{}", self.port)
    }

    /// Forwards the published ports of this demo until the process ends.
    pub(crate) fn start(self, demo: Demo) {
        let _ = self.demo.send(demo); // the thread ends only after it has received this
    }
}

async fn forward(demo: Demo, listener: Listener) {
    let Some(first_node) = demo.nodes.first().map(|node| node.addr) else {
        return;
    };

    let mut forwards = Forwards {
        demo: Arc::new(demo),
        permits: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
        open: BTreeMap::new(),
        tasks: JoinSet::new(),
        list: String::new(),
    };
    let _ = forwards.insert(DEMO_PORT, first_node, listener);
    forwards.update(&PublishedPorts::new());

    loop {
        // Nodes keep serving their ports when no manager is available, so we keep forwarding them.
        let begin = clock::now();
        if let Some(published) = published::read(&forwards.demo.nodes).await {
            forwards.update(&published);
        }

        // Listing many services is expensive, so poll less often when it takes longer.
        let pause = begin.elapsed() * PAUSE_FACTOR;
        sleep(pause.clamp(MIN_PAUSE, MAX_PAUSE)).await;
    }
}

impl Forwards {
    /// Closes and opens local ports, and writes their list.
    fn update(&mut self, published: &PublishedPorts) {
        self.open.retain(|port, forward| {
            let is_needed = *port == DEMO_PORT || published.contains_key(port);
            if !is_needed {
                forward.task.abort();
            }
            is_needed
        });

        while self.tasks.try_join_next().is_some() {}

        let mut failures = String::new();
        for (port, node) in published {
            if let Err(error) = self.ensure_open(*port, *node) {
                failures += &format!("{port} is not forwarded: {error}\n");
            }
        }

        let mut list = String::new();
        for (port, forward) in &self.open {
            list += &format!("{port} -> localhost:{}\n", forward.local_port);
        }

        list += &failures;
        if list != self.list && fs::write(self.demo.dir.join(PORTS_FILE), &list).is_ok() {
            self.list = list;
        }
    }

    fn ensure_open(&mut self, port: Port, node: Ipv4Addr) -> io::Result<()> {
        if let Some(forward) = self.open.get(&port) {
            forward.route.node.send_replace(node);
            return Ok(());
        }

        if self.open.len() >= MAX_PORTS {
            return Err(io::Error::other(format!("the limit is {MAX_PORTS} ports")));
        }
        self.insert(port, node, Listener::bind(port)?)
    }

    fn insert(&mut self, port: Port, node: Ipv4Addr, listener: Listener) -> io::Result<()> {
        let local_port = listener.port()?;
        let route = Arc::new(Route {
            demo: Arc::clone(&self.demo),
            port: port.number,
            node: watch::Sender::new(node),
            permits: Arc::clone(&self.permits),
        });

        let task = match listener {
            Listener::Tcp(listener) => self.tasks.spawn(tcp::serve(listener, Arc::clone(&route))),
            Listener::Udp(socket) => self.tasks.spawn(udp::serve(socket, Arc::clone(&route))),
        };
        let forward = Forward {
            local_port,
            route,
            task,
        };
        self.open.insert(port, forward);
        Ok(())
    }
}

impl Listener {
    /// Listens on loopback, using the published port number if it is available to this user.
    fn bind(port: Port) -> io::Result<Self> {
        // Don't fall back to the next port number, which another service is likely to want.
        let substitute = SUBSTITUTE_PORTS + port.number % 10_000;

        Self::bind_to(port.protocol, port.number)
            .or_else(|_| Self::bind_to(port.protocol, substitute))
            .or_else(|_| Self::bind_to(port.protocol, 0))
    }

    fn bind_to(protocol: Protocol, number: u16) -> io::Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, number));
        match protocol {
            Protocol::Tcp => TcpListener::bind(address).map(Self::Tcp),
            Protocol::Udp => UdpSocket::bind(address).map(Self::Udp),
        }
    }

    fn port(&self) -> io::Result<u16> {
        let address = match self {
            Self::Tcp(listener) => listener.local_addr()?,
            Self::Udp(socket) => socket.local_addr()?,
        };
        Ok(address.port())
    }
}

const DEMO_PORT: Port = Port {
    number: SERVICE_PORT,
    protocol: Protocol::Tcp,
};
/// Port 80 becomes 20080, and 8080 becomes 28080.
const SUBSTITUTE_PORTS: u16 = 20_000;

/// A connection takes two sockets, so these limits keep us below the usual 1,024 open files.
const MAX_PORTS: usize = 400;
const MAX_CONNECTIONS: usize = 256;

const MIN_PAUSE: Duration = Duration::from_millis(300);
const MAX_PAUSE: Duration = Duration::from_secs(5);
/// The pause between polls, as a multiple of the time that the last poll took.
const PAUSE_FACTOR: u32 = 30;
