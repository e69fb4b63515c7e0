//! Waits until a program listens on its ports.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Read as _, Seek as _},
    time::Duration,
};

use overlay_dataplane::NetNs;
use tokio::time::{sleep, timeout};

/// Afterwards the task gets connections in any case: it may use other ports than the service says.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Waits until programs in the namespace listen on all these TCP ports, or until a timeout.
pub(super) async fn wait_until_listening(netns: &NetNs, ports: &BTreeSet<u16>) {
    if ports.is_empty() {
        return;
    }
    let Ok(Ok(mut sockets)) = netns.run(SocketLists::open) else {
        return;
    };

    let _ = timeout(LISTEN_TIMEOUT, async {
        while sockets
            .listening()
            .is_ok_and(|listening| !listening.is_superset(ports))
        {
            sleep(POLL_INTERVAL).await;
        }
    })
    .await;
}

/// The kernel's lists of TCP sockets in one namespace.
#[derive(Debug)]
struct SocketLists(Vec<File>);

impl SocketLists {
    /// Opens the lists of the calling thread's namespace.
    fn open() -> io::Result<Self> {
        let ipv6 = File::open("/proc/thread-self/net/tcp6").ok(); // missing without IPv6
        Ok(Self(
            [File::open("/proc/thread-self/net/tcp")?]
                .into_iter()
                .chain(ipv6)
                .collect(),
        ))
    }

    /// The ports on which programs listen.
    fn listening(&mut self) -> io::Result<BTreeSet<u16>> {
        let mut ports = BTreeSet::new();
        for list in &mut self.0 {
            let mut text = String::new();
            list.rewind()?;
            list.read_to_string(&mut text)?;
            ports.extend(text.lines().filter_map(listening_port));
        }
        Ok(ports)
    }
}

/// The port of a listening socket: `   0: 00000000:1F90 00000000:0000 0A …`.
fn listening_port(line: &str) -> Option<u16> {
    let mut fields = line.split_ascii_whitespace().skip(1);
    let (_, port) = fields.next()?.rsplit_once(':')?;

    let is_listening = fields.nth(1)? == "0A";
    if !is_listening {
        return None;
    }
    u16::from_str_radix(port, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test(namespaces)]
    #[tokio::main(flavor = "current_thread")]
    #[expect(clippy::disallowed_types, reason = "a program of the task")]
    async fn a_task_without_a_listener_is_waited_for() {
        let netns = NetNs::create().unwrap();
        let ports = BTreeSet::from([8080]);
        let waiting = wait_until_listening(&netns, &ports);
        tokio::pin!(waiting);
        assert!(timeout(POLL_INTERVAL * 3, &mut waiting).await.is_err());
        let listener = netns
            .run(|| std::net::TcpListener::bind("0.0.0.0:8080"))
            .unwrap()
            .unwrap();
        waiting.await;
        drop(listener);
        let mut sockets = netns.run(SocketLists::open).unwrap().unwrap();
        assert_eq!(sockets.listening().unwrap(), BTreeSet::new());
        let _listener = netns
            .run(|| std::net::TcpListener::bind("[::1]:8081"))
            .unwrap()
            .unwrap();
        assert_eq!(sockets.listening().unwrap(), BTreeSet::from([8081]));
    }
}
