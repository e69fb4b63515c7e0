//! Address of a daemon's Engine API.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// The socket of a daemon that was started without `--host`.
pub const DEFAULT_SOCKET: &str = "/run/swarm-bin.sock";

/// The address of a daemon, as in `DOCKER_HOST`: `unix:///run/swarm-bin.sock`,
/// `tcp://192.0.2.1:2376` or `ssh://user@host`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum DaemonAddress {
    /// The path of a unix socket.
    Unix(PathBuf),
    /// `host:port`, without TLS.
    Tcp(String),
    /// `host:port`, with mutual TLS.
    Tls(String, Box<TlsFiles>),
    /// A unix socket on a host with an SSH server.
    Ssh(Box<SshAddress>),
}

/// The PEM files of one side of a connection with mutual TLS.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct TlsFiles {
    /// The CA that signed the peer's certificate.
    pub ca: PathBuf,
    /// Our own certificate.
    pub certificate: PathBuf,
    /// The private key for `certificate`.
    pub key: PathBuf,
}

/// The parts of `ssh://user@host:port/socket`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SshAddress {
    /// `[user@]host[:port]`.
    pub(crate) authority: String,
    /// The path on that host; empty for the default.
    pub(crate) socket: String,
}

/// The error from parsing an invalid [`DaemonAddress`].
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error(
    "{text:?} is not the address of a daemon; use unix:///path/to/socket, tcp://HOST:PORT or ssh://USER@HOST"
)]
pub struct DaemonAddressError {
    text: String,
}

impl TlsFiles {
    /// Uses Docker's conventional `ca.pem`, `cert.pem` and `key.pem` in `directory`.
    pub fn in_directory(directory: &Path) -> Self {
        Self {
            ca: directory.join("ca.pem"),
            certificate: directory.join("cert.pem"),
            key: directory.join("key.pem"),
        }
    }
}

impl SshAddress {
    /// Parses the part after `ssh://`.
    fn parse(text: &str) -> Option<Self> {
        // Guard against injection: the path goes through the remote shell, and `ssh` would read a leading `-`
        // as an option.
        let is_plain = text
            .chars()
            .all(|c| c.is_alphanumeric() || "@:[]/._-+".contains(c));
        let (authority, socket) = text.split_at(text.find('/').unwrap_or(text.len()));
        if !is_plain || authority.is_empty() || authority.starts_with('-') {
            return None;
        }

        Some(Self {
            authority: authority.to_owned(),
            socket: socket.trim_end_matches('/').to_owned(),
        })
    }
}

impl Default for DaemonAddress {
    fn default() -> Self {
        Self::Unix(DEFAULT_SOCKET.into())
    }
}

impl fmt::Display for DaemonAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) => write!(f, "unix://{}", path.display()),
            Self::Tcp(address) | Self::Tls(address, _) => write!(f, "tcp://{address}"),
            Self::Ssh(address) => write!(f, "ssh://{}{}", address.authority, address.socket),
        }
    }
}

impl FromStr for DaemonAddress {
    type Err = DaemonAddressError;

    fn from_str(text: &str) -> Result<Self, DaemonAddressError> {
        match text.split_once("://") {
            Some(("unix", path)) if path.starts_with('/') => Ok(Self::Unix(path.into())),
            Some(("tcp", address)) if has_port(address.trim_end_matches('/')) => {
                Ok(Self::Tcp(address.trim_end_matches('/').to_owned()))
            }
            Some(("ssh", rest)) => SshAddress::parse(rest)
                .map(|address| Self::Ssh(Box::new(address)))
                .ok_or_else(|| DaemonAddressError {
                    text: text.to_owned(),
                }),
            _ => Err(DaemonAddressError {
                text: text.to_owned(),
            }),
        }
    }
}

fn has_port(address: &str) -> bool {
    address
        .rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_round_trip_and_other_texts_are_refused() {
        for text in [
            "unix:///run/a.sock",
            "tcp://192.0.2.1:2375",
            "tcp://[2001:db8::1]:2375",
            "ssh://host",
            "ssh://me@host:22/run/a.sock",
        ] {
            assert_eq!(text.parse::<DaemonAddress>().unwrap().to_string(), text);
        }
        for text in [
            "",
            "/run/a.sock",
            "unix://a.sock",
            "tcp://192.0.2.1",
            "http://a:1",
            "ssh://",
            "ssh://-oProxyCommand",
            "ssh://host/a;reboot",
            "tcp://a:99999",
        ] {
            assert!(text.parse::<DaemonAddress>().is_err(), "{text}");
        }
    }
}
