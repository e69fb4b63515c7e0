//! Finds the ports on which the programs of a network namespace listen.
//!
//! The kernel does not announce new sockets, so they are polled, less often as a process gets older.
//! Listing sockets requires a thread inside the namespace, so it is only done when the much cheaper socket
//! count has changed.

use std::{
    collections::BTreeSet,
    fs::File,
    future::pending,
    io,
    net::SocketAddr,
    os::unix::fs::FileExt as _,
    sync::Arc,
    time::{Duration, Instant},
};

use overlay_dataplane::{NetNs, dns};
use overlay_linux::sockets::{tcp_listeners, udp_listeners};
use swarm_io::blocking;
use swarm_state::{object::TaskPort, spec::Protocol};
use tokio::time::{sleep_until, timeout};

use crate::clock;

/// Watches the ports of one namespace.
#[derive(Debug)]
pub struct PortWatcher {
    netns: Arc<NetNs>,
    /// `sockstat` and, unless IPv6 is disabled, `sockstat6`. The first poll opens them.
    counters: Vec<File>,
    lists: [SocketList; 2],
    ports: BTreeSet<TaskPort>,
    start: Instant,
    /// When the last poll and the last full poll took place, relative to `start`.
    last_poll: Duration,
    last_full_poll: Duration,
}

/// The sockets of one protocol.
#[derive(Debug)]
struct SocketList {
    protocol: Protocol,
    /// The IPv4 and IPv6 socket counts at the time the ports were read.
    counts: [u64; 2],
    ports: BTreeSet<TaskPort>,
}

/// The addresses on which programs listen in the calling thread's namespace, without those of the
/// node's DNS server.
pub(crate) fn program_sockets(protocol: Protocol) -> io::Result<BTreeSet<SocketAddr>> {
    let mut addresses = match protocol {
        Protocol::Tcp => tcp_listeners()?,
        Protocol::Udp => udp_listeners()?,
        Protocol::Sctp => BTreeSet::new(),
    };
    addresses.retain(|addr| !addr.ip().is_loopback() || addr.port() != dns::SERVER_PORT);
    Ok(addresses)
}

/// Waits until programs in the namespace listen on all these TCP ports, or until a timeout.
pub async fn wait_until_listening(netns: Arc<NetNs>, ports: &BTreeSet<u16>) {
    let ports = ports.iter().copied().map(TaskPort::tcp).collect();
    let mut watcher = PortWatcher::new(netns);

    let _ = timeout(LISTEN_TIMEOUT, async {
        while !watcher.ports.is_superset(&ports) {
            watcher.changed(true).await;
        }
    })
    .await;
}

impl PortWatcher {
    /// Watches the sockets in this namespace.
    pub fn new(netns: Arc<NetNs>) -> Self {
        Self {
            netns,
            counters: Vec::new(),
            lists: [Protocol::Tcp, Protocol::Udp].map(SocketList::new),
            ports: BTreeSet::new(),
            start: clock::instant(),
            last_poll: Duration::ZERO,
            last_full_poll: Duration::ZERO,
        }
    }

    /// Waits until the ports change, and returns them. Polls more often if `is_awaited` says that something
    /// is blocked on a port. This is cancel-safe.
    pub async fn changed(&mut self, is_awaited: bool) -> BTreeSet<TaskPort> {
        loop {
            let age = self.last_poll;

            // Startup is over, so close the counter files and stop polling.
            if !is_awaited && age > WATCH_TIME {
                self.counters.clear();
                return pending().await;
            }

            // Back off in proportion to the age, so that the delay stays small compared with the application's own
            // startup time. Once a port is open and nothing is waiting, the interval doubles with every poll.
            let interval = if is_awaited {
                (age / 32).clamp(MIN_AWAITED_INTERVAL, MAX_AWAITED_INTERVAL)
            } else if self.ports.is_empty() {
                (age / 16).max(MIN_INTERVAL)
            } else {
                age.max(MIN_INTERVAL)
            };
            sleep_until((self.start + age + interval).into()).await;

            let ports = self.read(is_awaited).await;
            if ports != self.ports {
                self.ports.clone_from(&ports);
                return ports;
            }
        }
    }

    /// Returns the current ports, for a caller that has its own schedule.
    pub async fn read(&mut self, is_awaited: bool) -> BTreeSet<TaskPort> {
        // Closing one socket and opening another leaves the count unchanged, so list them anyway from time
        // to time.
        let is_full = is_awaited && self.last_poll > self.last_full_poll + FULL_POLL_INTERVAL;
        self.poll(is_full).await;

        self.lists
            .iter()
            .flat_map(|list| &list.ports)
            .copied()
            .collect()
    }

    /// Refreshes the lists, keeping the previous ports of any that cannot be read.
    async fn poll(&mut self, is_full: bool) {
        if self.counters.is_empty() {
            let netns = Arc::clone(&self.netns);
            match blocking(move || netns.run(open_counters)?).await {
                Ok(counters) => self.counters = counters,
                Err(error) => {
                    tracing::debug!(%error, "cannot see on which ports a workload listens")
                }
            }
        }

        let counters: String = self.counters.iter().map(read_counters).collect();
        for list in &mut self.lists {
            let protocol = list.protocol;
            let counts = socket_counts(&counters, protocol);
            let has_sockets = counts != [0, 0];
            if counts == list.counts && !(is_full && has_sockets) {
                continue;
            }

            let netns = Arc::clone(&self.netns);
            let read = blocking(move || netns.run(|| reachable_ports(protocol))).await;
            if let Ok(Ok(ports)) = read {
                list.ports = ports;
                list.counts = counts;
            }
        }

        self.last_poll = clock::instant().duration_since(self.start);
        if is_full {
            self.last_full_poll = self.last_poll;
        }
    }
}

impl SocketList {
    const fn new(protocol: Protocol) -> Self {
        Self {
            protocol,
            counts: [0, 0],
            ports: BTreeSet::new(),
        }
    }
}

/// Opens the socket counters of the calling thread's namespace. The files stay tied to that namespace, so any thread
/// can read them later.
fn open_counters() -> io::Result<Vec<File>> {
    let mut counters = vec![File::open("/proc/thread-self/net/sockstat")?];
    counters.extend(File::open("/proc/thread-self/net/sockstat6"));
    Ok(counters)
}

#[expect(
    clippy::indexing_slicing,
    reason = "a read returns at most the length of its buffer"
)]
fn read_counters(file: &File) -> String {
    let mut buffer = [0; 1024];

    // Reading from offset 0 makes procfs generate the contents again, so the file can stay open.
    let len = file.read_at(&mut buffer, 0).unwrap_or(0);
    String::from_utf8_lossy(&buffer[..len]).into_owned()
}

fn socket_counts(counters: &str, protocol: Protocol) -> [u64; 2] {
    ["", "6"].map(|version| socket_count(counters, &format!("{protocol}{version}")))
}

/// The number in `TCP6: inuse 3 …`.
fn socket_count(counters: &str, name: &str) -> u64 {
    counters
        .lines()
        .filter_map(|line| line.split_once(':'))
        .filter(|(label, _)| label.eq_ignore_ascii_case(name))
        .find_map(|(_, values)| values.split_ascii_whitespace().nth(1)?.parse().ok())
        .unwrap_or(0)
}

/// The ports that accept clients of other hosts.
fn reachable_ports(protocol: Protocol) -> io::Result<BTreeSet<TaskPort>> {
    let mut ports = BTreeSet::new();
    for addr in program_sockets(protocol)? {
        if !addr.ip().is_loopback() {
            let number = addr.port();
            ports.insert(TaskPort { number, protocol });
        }
    }
    Ok(ports)
}

/// After this time an attachment receives connections regardless, since it may not use the ports that its
/// service declares.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(10);
const MIN_AWAITED_INTERVAL: Duration = Duration::from_millis(5);
const MAX_AWAITED_INTERVAL: Duration = Duration::from_secs(1);
const MIN_INTERVAL: Duration = Duration::from_millis(250);
const FULL_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Ports that are opened later than this are not considered part of a task's startup.
const WATCH_TIME: Duration = Duration::from_secs(10 * 60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test(namespaces)]
    #[tokio::main(flavor = "current_thread")]
    #[expect(clippy::disallowed_types, reason = "a program of the task")]
    async fn the_ports_of_a_namespace_are_followed() {
        let netns = Arc::new(NetNs::create().unwrap());
        let mut watcher = PortWatcher::new(Arc::clone(&netns));

        // A port on loopback does not count.
        let _local = netns.run(|| std::net::TcpListener::bind("127.0.0.1:81").unwrap());
        let listener = netns.run(|| std::net::TcpListener::bind("0.0.0.0:8080").unwrap());
        assert_eq!(watcher.changed(true).await, [TaskPort::tcp(8080)].into());

        drop(listener);
        assert_eq!(watcher.changed(true).await, [].into());

        let _socket = netns.run(|| std::net::UdpSocket::bind("[::]:53").unwrap());
        let port = TaskPort {
            number: 53,
            protocol: Protocol::Udp,
        };
        assert_eq!(watcher.changed(true).await, [port].into());
    }
}
