//! Errors from requests to a daemon.

use std::os::unix::fs::MetadataExt as _;
use std::{fs, io};

use swarm_node::unstable::shell;

use crate::daemon_address::{DEFAULT_SOCKET, DaemonAddress};

/// Why a request to a daemon failed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
#[non_exhaustive]
pub enum ApiError {
    #[error("cannot reach a daemon at {host}: {source}\n{}", remedy(host, source))]
    Unreachable {
        host: DaemonAddress,
        source: io::Error,
    },
    /// The server is not one of our daemons, so the request was not sent. `server` is the name it reported, if any.
    #[error(
        "{host} is {}, not a daemon of swarm-bin; nothing was changed\n\
         unset DOCKER_HOST and DOCKER_CONTEXT if they point to it, or select the daemon with -H unix://{DEFAULT_SOCKET}",
        if server.is_empty() { "another server" } else { server.as_str() }
    )]
    ForeignEngine { host: DaemonAddress, server: String },
    /// The daemon returned an error. The message has the same prefix as in the Docker CLI.
    #[error("Error response from daemon: {message}")]
    Refused { status: u16, message: String },
    #[error("{request}: the connection to {host} broke: {}", cause(host, source))]
    Broken {
        request: String,
        host: DaemonAddress,
        source: hyper::Error,
    },
    #[error("{request}: the server at {host} does not respond like a Docker daemon: {reason}")]
    Malformed {
        request: String,
        host: DaemonAddress,
        reason: String,
    },
}

/// What to do if the daemon cannot be reached.
fn remedy(host: &DaemonAddress, source: &io::Error) -> String {
    // A process's directory belongs to its effective user.
    let is_root = fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0);
    let sudo = if is_root { shell!("") } else { shell!("sudo ") };

    match (host, source.kind()) {
        (DaemonAddress::Unix(path), io::ErrorKind::PermissionDenied) => format!(
            "only the owner and the group of {} may use the daemon: run `{} …` (sudo drops DOCKER_HOST)",
            path.display(),
            shell!("sudo swarm-bin -H {host}", host)
        ),
        (DaemonAddress::Unix(_), _) => format!(
            "start one with `{}`, or select another with -H or DOCKER_HOST; \
             `swarm-bin demo --keep` starts a whole swarm without root",
            shell!("{sudo}swarm-bin daemon --host {host}", sudo, host)
        ),
        (DaemonAddress::Tcp(_) | DaemonAddress::Tls(..), _) => format!(
            "the daemon needs `{}`, and both sides need certificates from the same CA; \
             -H ssh://USER@HOST needs neither",
            shell!("-H {host}", host)
        ),
        (DaemonAddress::Ssh(_), _) => "ssh:// requires the ssh command to be installed".to_owned(),
    }
}

/// Explains a broken connection. TLS and SSH failures end up here, because they only surface on the first request.
fn cause(host: &DaemonAddress, error: &hyper::Error) -> String {
    let cause =
        std::error::Error::source(error).map_or_else(|| error.to_string(), ToString::to_string);
    match host {
        DaemonAddress::Tls(_, files) => {
            format!(
                "{cause}\ncheck that the daemon's --tlscacert has signed {}",
                files.certificate.display()
            )
        }
        DaemonAddress::Ssh(_) => {
            format!(
                "{cause}\nthe user needs swarm-bin in the PATH of that host, and access to the daemon's socket"
            )
        }
        DaemonAddress::Unix(_) | DaemonAddress::Tcp(_) => cause,
    }
}

/// Rewrites the `docker` commands in a daemon message as the equivalent `swarm-bin` commands, because the
/// user may not have Docker installed.
pub fn with_own_commands(message: &str) -> String {
    let mut result = String::with_capacity(message.len());
    let mut parts = message.split("docker ");
    result.extend(parts.next());

    for part in parts {
        // Only rewrite `docker` after a quote, at the start of a line or after `&&`. Anywhere else it could be the name
        // of a service or a node.
        let starts_command =
            result.is_empty() || result.ends_with(['"', '`', '\n']) || result.ends_with("&& ");
        let group = part.split(|c: char| !c.is_ascii_lowercase()).next();
        let is_ours = matches!(
            group,
            Some("info" | "network" | "node" | "service" | "swarm")
        );

        result.push_str(if starts_command && is_ours {
            "swarm-bin "
        } else {
            "docker "
        });
        result.push_str(part);
    }
    result
}

impl ApiError {
    /// Whether the requested object does not exist.
    pub const fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused { status: 404, .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remedies_name_our_commands_wherever_a_command_starts() {
        let remedy = |program: &str| {
            format!(
                "Connect docker service to `{program} info`, not `docker stack ls`:\n\
                 {program} network create a && {program} service update --network-add a docker"
            )
        };
        assert_eq!(with_own_commands(&remedy("docker")), remedy("swarm-bin"));
    }

    #[test]
    fn the_remedy_depends_on_the_address_and_the_error() {
        for (host, kind, expected) in [
            (
                "unix:///run/s.sock",
                io::ErrorKind::PermissionDenied,
                "sudo swarm-bin -H unix:///run/s.sock",
            ),
            (
                "unix:///run/s.sock",
                io::ErrorKind::NotFound,
                "swarm-bin daemon --host unix:///run/s.sock",
            ),
            (
                "tcp://192.0.2.1:2375",
                io::ErrorKind::ConnectionRefused,
                "the daemon needs `-H tcp://192.0.2.1:2375`",
            ),
        ] {
            let error = ApiError::Unreachable {
                host: host.parse().unwrap(),
                source: kind.into(),
            };
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
