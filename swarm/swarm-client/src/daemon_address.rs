//! Address of a daemon's Engine API.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// The socket of a daemon that was started without `--host`.
pub const DEFAULT_SOCKET: &str = "/run/swarm-bin.sock";

/// The address of a daemon, as in `DOCKER_HOST`: `unix:///run/swarm-bin.sock` or
/// `tcp://192.0.2.1:2375`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum DaemonAddress {
    /// The path of a unix socket.
    Unix(PathBuf),
    /// `host:port`, without TLS.
    Tcp(String),
}

/// The text is not the address of a daemon.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{text:?} is not the address of a daemon; write unix:///path/to/socket")]
pub struct DaemonAddressError {
    text: String,
}

impl DaemonAddress {
    /// Returns the address from the command line, or else from `DOCKER_HOST`, or else the default.
    ///
    /// # Errors
    ///
    /// `DOCKER_HOST` is set, but not to an address.
    pub fn from_argument_or_env(argument: Option<Self>) -> Result<Self, DaemonAddressError> {
        match (argument, std::env::var("DOCKER_HOST")) {
            (Some(address), _) => Ok(address),
            (None, Ok(text)) if !text.is_empty() => text.parse(),
            (None, _) => Ok(Self::default()),
        }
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
            Self::Tcp(address) => write!(f, "tcp://{address}"),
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
        ] {
            assert_eq!(text.parse::<DaemonAddress>().unwrap().to_string(), text);
        }
        for text in [
            "",
            "/run/a.sock",
            "unix://a.sock",
            "tcp://192.0.2.1",
            "http://a:1",
            "tcp://a:99999",
        ] {
            assert!(text.parse::<DaemonAddress>().is_err(), "{text}");
        }
    }
}
