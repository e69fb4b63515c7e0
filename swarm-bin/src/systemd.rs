//! Talks to systemd when the daemon runs as a `Type=notify` service; see `sd_notify(3)`.

use std::future::pending;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;
use std::{env, io};

use swarm_node::Node;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

/// The daemon's connection to systemd. Without systemd, all methods do nothing.
#[derive(Debug)]
pub(crate) struct Systemd {
    /// Opened once, so that a daemon that runs out of descriptors is not taken for a hung one.
    socket: Option<(UnixDatagram, SocketAddr)>,
}

impl Systemd {
    pub(crate) fn from_environment() -> io::Result<Self> {
        let Ok(path) = env::var(NOTIFY_SOCKET) else {
            return Ok(Self { socket: None });
        };

        // A leading `@` stands for the abstract socket namespace.
        let addr = match path.strip_prefix('@') {
            Some(name) => SocketAddr::from_abstract_name(name)?,
            None => SocketAddr::from_pathname(path)?,
        };

        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        Ok(Self {
            socket: Some((socket, addr)),
        })
    }

    /// Reports that the daemon is ready, then feeds the watchdog for as long as the node makes progress.
    pub(crate) async fn report_health(&self, node: &Node) -> ! {
        self.notify("READY=1").await;

        let Some(limit) = watchdog_timeout() else {
            pending::<!>().await;
        };
        loop {
            sleep(limit / PINGS_PER_TIMEOUT).await;
            node.prove_progress().await;
            self.notify("WATCHDOG=1").await;
        }
    }

    /// Whether the whole host is going down. systemd sends the same SIGTERM for that as for a restart of
    /// the unit, so we have to ask. `systemctl` also works when D-Bus has already stopped.
    pub(crate) async fn is_host_stopping(&self) -> bool {
        if self.socket.is_none() {
            return false;
        }

        let mut systemctl = Command::new("systemctl");
        systemctl
            .arg("is-system-running")
            .env_remove(NOTIFY_SOCKET)
            .kill_on_drop(true);
        let output = timeout(QUERY_TIMEOUT, systemctl.output()).await;
        match output.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(output) => output.stdout.trim_ascii() == b"stopping",
            Err(error) => {
                tracing::warn!(%error, "cannot ask systemctl whether the host is shutting down");
                false
            }
        }
    }

    /// Keeps pushing back the unit's stop timeout, because no fixed value covers every grace period.
    pub(crate) async fn extend_stop_timeout(&self) -> ! {
        let message = format!("EXTEND_TIMEOUT_USEC={}", STOP_EXTENSION.as_micros());
        loop {
            self.notify(&message).await;
            sleep(STOP_EXTENSION / PINGS_PER_TIMEOUT).await;
        }
    }

    async fn notify(&self, message: &str) {
        let Some((socket, addr)) = &self.socket else {
            return;
        };

        // All services share the receive queue, which can be full during a boot.
        while let Err(error) = socket.send_to_addr(message.as_bytes(), addr) {
            if error.kind() != io::ErrorKind::WouldBlock {
                tracing::warn!(%error, "cannot send {message} to systemd");
                return;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// The unit's `WatchdogSec`, unless the variables were meant for one of our ancestors.
fn watchdog_timeout() -> Option<Duration> {
    if env::var("WATCHDOG_PID").is_ok_and(|pid| pid != std::process::id().to_string()) {
        return None;
    }
    let micros: u64 = env::var("WATCHDOG_USEC").ok()?.parse().ok()?;
    (micros > 0).then(|| Duration::from_micros(micros))
}

const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";
/// More than the usual two, which leaves a busy host most of the timeout to complete a check.
const PINGS_PER_TIMEOUT: u32 = 6;
const STOP_EXTENSION: Duration = Duration::from_secs(60);
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
