//! Finds the ports on which the programs of a network namespace listen.
//!
//! The kernel does not announce new sockets, so they are polled, less often as a program gets older.
//! Reading a list of TCP sockets takes milliseconds, because it walks the table of the whole host.
//! So a list is read only when the namespace's number of such sockets has changed.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    future::pending,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::unix::fs::FileExt as _,
    sync::Arc,
    time::{Duration, Instant},
};

use overlay_dataplane::NetNs;
use swarm_state::{object::TaskPort, spec::Protocol};
use tokio::{
    task::spawn_blocking,
    time::{sleep_until, timeout},
};

use crate::clock;

/// Watches the ports of one namespace.
#[derive(Debug)]
pub(super) struct PortWatcher {
    netns: Arc<NetNs>,
    /// `sockstat` and, unless IPv6 is disabled, `sockstat6`.
    counters: Vec<File>,
    lists: [SocketList; 4],
    ports: BTreeSet<TaskPort>,
    start: Instant,
    /// The times of the last poll, and of the last one that read all lists, from `start`.
    last_poll: Duration,
    last_full_poll: Duration,
}

/// One of the kernel's lists of sockets.
#[derive(Clone, Debug)]
struct SocketList {
    /// The name of its file, and in upper case that of its counter.
    name: &'static str,
    protocol: Protocol,
    count: u64,
    ports: BTreeSet<TaskPort>,
}

/// Waits until programs in the namespace listen on all these TCP ports, or until a timeout.
pub(super) async fn wait_until_listening(netns: Arc<NetNs>, ports: &BTreeSet<u16>) {
    let ports = ports.iter().copied().map(TaskPort::tcp).collect();
    let Ok(mut watcher) = PortWatcher::new(netns) else {
        return;
    };

    let _ = timeout(LISTEN_TIMEOUT, async {
        while !watcher.ports.is_superset(&ports) {
            watcher.changed(true).await;
        }
    })
    .await;
}

impl PortWatcher {
    pub(super) fn new(netns: Arc<NetNs>) -> io::Result<Self> {
        let counters = netns.run(|| {
            let mut counters = vec![File::open("/proc/thread-self/net/sockstat")?];
            counters.extend(File::open("/proc/thread-self/net/sockstat6"));
            io::Result::Ok(counters)
        })??;

        Ok(Self {
            netns,
            counters,
            lists: [
                SocketList::new("tcp", Protocol::Tcp),
                SocketList::new("tcp6", Protocol::Tcp),
                SocketList::new("udp", Protocol::Udp),
                SocketList::new("udp6", Protocol::Udp),
            ],
            ports: BTreeSet::new(),
            start: clock::instant(),
            last_poll: Duration::ZERO,
            last_full_poll: Duration::ZERO,
        })
    }

    /// Returns the ports when they have changed. `is_awaited`: somebody waits for a port. It can be
    /// cancelled.
    pub(super) async fn changed(&mut self, is_awaited: bool) -> BTreeSet<TaskPort> {
        loop {
            let age = self.last_poll;
            if !is_awaited && age > WATCH_TIME {
                self.counters.clear();
                return pending().await;
            }

            let interval = if is_awaited {
                (age / 32).clamp(MIN_AWAITED_INTERVAL, MAX_AWAITED_INTERVAL)
            } else if self.ports.is_empty() {
                (age / 16).max(MIN_INTERVAL)
            } else {
                age.max(MIN_INTERVAL)
            };
            sleep_until((self.start + age + interval).into()).await;

            // A count stays the same if one socket is closed and another one is opened.
            let is_full = is_awaited && age > self.last_full_poll + FULL_POLL_INTERVAL;
            self.poll(is_full).await;

            let lists = self.lists.iter();
            let ports: BTreeSet<_> = lists.flat_map(|list| &list.ports).copied().collect();
            if ports != self.ports {
                self.ports.clone_from(&ports);
                return ports;
            }
        }
    }

    /// Keeps the former ports of a list that cannot be read.
    async fn poll(&mut self, is_full: bool) {
        let counters: String = self.counters.iter().map(read_counters).collect();
        for list in &mut self.lists {
            let count = socket_count(&counters, list.name);
            if count == list.count && !(is_full && count > 0) {
                continue;
            }

            let netns = Arc::clone(&self.netns);
            let path = format!("/proc/thread-self/net/{}", list.name);
            let read = spawn_blocking(move || netns.run(|| fs::read_to_string(path))).await;
            if let Ok(Ok(Ok(text))) = read {
                let lines = text.lines();
                list.ports = lines
                    .filter_map(|line| listening_port(line, list.protocol))
                    .collect();
                list.count = count;
            }
        }

        self.last_poll = clock::instant().duration_since(self.start);
        if is_full {
            self.last_full_poll = self.last_poll;
        }
    }
}

impl SocketList {
    const fn new(name: &'static str, protocol: Protocol) -> Self {
        Self {
            name,
            protocol,
            count: 0,
            ports: BTreeSet::new(),
        }
    }
}

fn read_counters(file: &File) -> String {
    let mut buffer = [0; 1024];
    let len = file.read_at(&mut buffer, 0).unwrap_or(0);
    String::from_utf8_lossy(buffer.get(..len).unwrap_or_default()).into_owned()
}

/// The number in `TCP6: inuse 3 …`.
fn socket_count(counters: &str, name: &str) -> u64 {
    let lines = counters.lines().filter_map(|line| line.split_once(':'));
    lines
        .filter(|(label, _)| label.eq_ignore_ascii_case(name))
        .find_map(|(_, values)| values.split_ascii_whitespace().nth(1)?.parse().ok())
        .unwrap_or(0)
}

/// The port of a socket that accepts clients of other hosts.
fn listening_port(line: &str, protocol: Protocol) -> Option<TaskPort> {
    let socket = listening_socket(line, protocol).filter(|it| !it.ip().is_loopback())?;
    let number = socket.port();
    Some(TaskPort { number, protocol })
}

/// The address of a socket that accepts clients: `   0: 00000000:1F90 00000000:0000 0A …`.
pub(super) fn listening_socket(line: &str, protocol: Protocol) -> Option<SocketAddr> {
    let mut fields = line.split_ascii_whitespace().skip(1);
    let (address, port) = fields.next()?.split_once(':')?;

    let listening_state = if protocol == Protocol::Tcp {
        TCP_LISTEN
    } else {
        UDP_UNCONNECTED
    };
    if fields.nth(1)? != listening_state {
        return None;
    }

    let port = u16::from_str_radix(port, 16).ok()?;
    Some(SocketAddr::new(parse_address(address)?, port))
}

/// The kernel prints each four bytes as a number in the byte order of the host.
fn parse_address(text: &str) -> Option<IpAddr> {
    let mut bytes = Vec::new();
    for start in (0..text.len()).step_by(8) {
        let word = u32::from_str_radix(text.get(start..start + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }

    if let Ok(octets) = <[u8; 4]>::try_from(bytes.as_slice()) {
        return Some(Ipv4Addr::from(octets).into());
    }
    let octets = <[u8; 16]>::try_from(bytes).ok()?;
    Some(Ipv6Addr::from(octets).to_canonical())
}

const TCP_LISTEN: &str = "0A";
const UDP_UNCONNECTED: &str = "07";

/// Afterwards an attachment gets connections in any case: it may use other ports than its service
/// says.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(10);
const MIN_AWAITED_INTERVAL: Duration = Duration::from_millis(5);
const MAX_AWAITED_INTERVAL: Duration = Duration::from_secs(1);
const MIN_INTERVAL: Duration = Duration::from_millis(250);
const FULL_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Ports that a running task opens later are not part of its start.
const WATCH_TIME: Duration = Duration::from_secs(10 * 60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test(namespaces)]
    #[tokio::main(flavor = "current_thread")]
    #[expect(clippy::disallowed_types, reason = "a program of the task")]
    async fn the_ports_of_a_namespace_are_followed() {
        let netns = Arc::new(NetNs::create().unwrap());
        let mut watcher = PortWatcher::new(Arc::clone(&netns)).unwrap();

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

    #[test]
    #[cfg(target_endian = "little")]
    fn connections_and_loopback_addresses_do_not_count() {
        let port = |local: &str, state: &str| {
            listening_port(&format!("0: {local} 00000000:0000 {state}"), Protocol::Tcp)
        };

        assert_eq!(port("0200000A:0050", "0A"), Some(TaskPort::tcp(80)));
        assert_eq!(port("0200000A:0050", "01"), None);
        assert_eq!(port("0B00007F:03F3", "0A"), None);
        assert_eq!(port("00000000000000000000000001000000:0050", "0A"), None);
        assert_eq!(port("0000000000000000FFFF00000100007F:0050", "0A"), None);
    }
}
