//! The sockets of `swarm-bin daemon`.

use std::fs;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::PathBuf;

use nix::unistd::Group;
use swarm_client::connection_args::ConnectionArgs;
use swarm_client::daemon_address::{DEFAULT_SOCKET, DaemonAddress};
use swarm_docker::{Listener, MutualTls, TlsFileError};
use swarm_node::unstable::shell;

/// Where the daemon listens. The options are checked, but nothing is open yet.
#[derive(Debug)]
pub(crate) struct ListenConfig {
    /// At least one.
    sockets: Vec<PathBuf>,
    /// The group of the unix sockets.
    group_id: Option<u32>,
    ports: Vec<SocketAddr>,
    tls: Option<MutualTls>,
    metrics: Option<SocketAddr>,
}

/// A file that exists while the daemon runs.
#[derive(Debug)]
pub(crate) struct RemoveOnDrop(pub(crate) PathBuf);

/// Why the daemon cannot listen.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ListenError {
    #[error(
        "cannot listen on {host}: clients reach the unix socket over SSH without an option of the daemon"
    )]
    Ssh { host: DaemonAddress },
    #[error(
        "cannot listen on tcp://{address} without TLS: everyone who reaches this port would be root on this host\n\
         add --tlsverify --tlscacert FILE --tlscert FILE --tlskey FILE, or let clients use -H ssh://USER@HOST"
    )]
    NeedsTls { address: SocketAddr },
    #[error("the TLS options have no effect on unix sockets; add -H tcp://0.0.0.0:2376")]
    TlsWithoutPort,
    #[error("{0}")]
    Tls(#[from] TlsFileError),
    #[error("there is no group {name}; create it with `{}`", shell!("groupadd {name}", name))]
    NoGroup { name: String },
    #[error("cannot listen on {}: {source}; use another path with --host unix://PATH", path.display())]
    Socket { path: PathBuf, source: io::Error },
    #[error("cannot listen on tcp://{address}: {source}")]
    Port { address: String, source: io::Error },
    #[error(
        "cannot serve metrics on {address}: {source}; use another address with --metrics IP:PORT"
    )]
    Metrics {
        address: SocketAddr,
        source: io::Error,
    },
}

impl ListenConfig {
    pub(crate) fn new(
        args: &ConnectionArgs,
        group: Option<&str>,
        metrics: Option<SocketAddr>,
    ) -> Result<Self, ListenError> {
        let mut sockets = Vec::new();
        let mut ports = Vec::new();
        for host in &args.hosts {
            match host {
                DaemonAddress::Unix(path) => sockets.push(path.clone()),
                DaemonAddress::Tcp(address) | DaemonAddress::Tls(address, _) => {
                    ports.push(resolve(address)?)
                }
                DaemonAddress::Ssh(_) => return Err(ListenError::Ssh { host: host.clone() }),
            }
        }

        // Plugins and tasks always need a unix socket.
        if sockets.is_empty() {
            sockets.push(DEFAULT_SOCKET.into());
        }

        let tls = match args.tls_files() {
            Some(_) if ports.is_empty() => return Err(ListenError::TlsWithoutPort),
            Some(files) => Some(MutualTls::load(&files.ca, &files.certificate, &files.key)?),
            None => None,
        };
        if tls.is_none()
            && let Some(&address) = ports.iter().find(|address| !address.ip().is_loopback())
        {
            return Err(ListenError::NeedsTls { address });
        }

        let group_id = group.map(find_group).transpose()?;
        Ok(Self {
            sockets,
            group_id,
            ports,
            tls,
            metrics,
        })
    }

    /// The unix socket that tasks get.
    pub(crate) fn first_socket(&self) -> Option<&PathBuf> {
        self.sockets.first()
    }

    /// Opens all sockets. Returns them, and the files of the unix sockets.
    pub(crate) async fn open(&self) -> Result<(Vec<Listener>, Vec<RemoveOnDrop>), ListenError> {
        let mut listeners = Vec::new();
        let mut files = Vec::new();

        // Open the TCP ports first, so that anyone who waits for the unix socket can then use all of them.
        for address in &self.ports {
            let listener = Listener::tcp(*address, self.tls.clone()).await;
            listeners.push(listener.map_err(|source| ListenError::Port {
                address: address.to_string(),
                source,
            })?);
            if self.tls.is_none() {
                tracing::warn!(%address, "without TLS, every user of this host can become root through this port");
            }
        }

        if let Some(address) = self.metrics {
            let listener = Listener::metrics(address).await;
            listeners.push(listener.map_err(|source| ListenError::Metrics { address, source })?);
            tracing::info!("serving metrics at http://{address}/metrics");
        }

        for path in &self.sockets {
            // Register the file for removal before `chown`, so that a failure does not leave it behind.
            let opened = swarm_docker::listen(path).and_then(|listener| {
                files.push(RemoveOnDrop(path.clone()));
                std::os::unix::fs::chown(path, None, self.group_id)?;
                Ok(listener.into())
            });
            listeners.push(opened.map_err(|source| ListenError::Socket {
                path: path.clone(),
                source,
            })?);
        }

        tracing::info!(sockets = ?self.sockets, ports = ?self.ports, "serving the Engine API");
        Ok((listeners, files))
    }
}

impl Drop for RemoveOnDrop {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0); // the next daemon replaces it
    }
}

/// The first address of `host:port`. IPv4 is preferred, as in dockerd.
fn resolve(address: &str) -> Result<SocketAddr, ListenError> {
    let resolved = address.to_socket_addrs().and_then(|all| {
        all.min_by_key(SocketAddr::is_ipv6)
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    });
    resolved.map_err(|source| ListenError::Port {
        address: address.to_owned(),
        source,
    })
}

fn find_group(name: &str) -> Result<u32, ListenError> {
    match Group::from_name(name) {
        Ok(Some(group)) => Ok(group.gid.as_raw()),
        Ok(None) | Err(_) => name.parse().map_err(|_| ListenError::NoGroup {
            name: name.to_owned(),
        }),
    }
}
