//! Connections to a daemon: unix sockets, TCP, TLS and SSH.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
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
    let mut roots = RootCertStore::empty();
    for root in read_certificates(&files.ca)? {
        roots
            .add(root)
            .map_err(|error| invalid(&files.ca, &error))?;
    }

    let chain = read_certificates(&files.certificate)?;
    let key =
        PrivateKeyDer::from_pem_file(&files.key).map_err(|error| invalid(&files.key, &error))?;

    ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .and_then(|builder| {
            builder
                .with_root_certificates(roots)
                .with_client_auth_cert(chain, key)
        })
        .map_err(|error| invalid(&files.certificate, &error))
}

fn read_certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let certificates = CertificateDer::pem_file_iter(path).and_then(Iterator::collect);
    certificates.map_err(|error| invalid(path, &error))
}

fn invalid(path: &Path, reason: &dyn std::error::Error) -> io::Error {
    io::Error::other(format!("cannot use {} for TLS: {reason}", path.display()))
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
