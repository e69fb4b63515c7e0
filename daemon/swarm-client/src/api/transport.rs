//! Connections to a daemon: unix sockets, TCP, TLS and SSH.

use std::io;
use std::os::fd::OwnedFd;
use std::process::Command;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use swarm_node::unstable::security::pem_files::{read_identity, read_roots};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;

use crate::daemon_address::{DaemonAddress, SshAddress, TlsFiles};

/// A connection of any kind.
pub(super) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

pub(super) async fn connect(host: &DaemonAddress) -> io::Result<Box<dyn Socket>> {
    Ok(match host {
        DaemonAddress::Unix(path) => Box::new(UnixStream::connect(path).await?),
        DaemonAddress::Tcp(address) => Box::new(connect_tcp(address).await?),
        DaemonAddress::Tls(address, files) => {
            let connector = TlsConnector::from(Arc::new(tls_config(files)?));
            let socket = connect_tcp(address).await?;
            Box::new(connector.connect(server_name(address)?, socket).await?)
        }
        DaemonAddress::Ssh(address) => Box::new(start_ssh(address)?),
    })
}

async fn connect_tcp(address: &str) -> io::Result<TcpStream> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    Ok(socket)
}

/// The name or IP address that the daemon's certificate must have.
fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)
}

fn tls_config(files: &TlsFiles) -> io::Result<ClientConfig> {
    let roots = read_roots(&files.ca).map_err(io::Error::other)?;
    let identity = read_identity(&files.certificate, &files.key).map_err(io::Error::other)?;

    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_root_certificates(roots)
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    Ok(config)
}

/// Runs `swarm-bin system dial-stdio` on the remote host and returns a socket connected to its stdin and
/// stdout. Stderr is inherited, so the user sees any errors from `ssh`.
fn start_ssh(address: &SshAddress) -> io::Result<UnixStream> {
    let mut ssh = Command::new("ssh");

    // `-T` disables the pseudo-terminal, which would mangle the HTTP stream.
    ssh.args(["-T", "-o", "ConnectTimeout=30", "--"]);
    ssh.arg(format!("ssh://{}", address.authority))
        .arg("swarm-bin");
    if !address.socket.is_empty() {
        ssh.arg(format!("--host=unix://{}", address.socket));
    }
    ssh.args(["system", "dial-stdio"]);

    // Unlike two pipes, a socket pair gives us one stream for both directions.
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    ssh.stdin(OwnedFd::from(theirs.try_clone()?));
    ssh.stdout(OwnedFd::from(theirs));
    let mut child = ssh
        .spawn()
        .map_err(|error| io::Error::other(format!("cannot run ssh: {error}")))?;

    // Reap the child, which exits when we close our end.
    std::thread::spawn(move || child.wait());

    ours.set_nonblocking(true)?;
    UnixStream::from_std(ours)
}
