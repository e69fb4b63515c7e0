//! The destination of a trace, as the operator writes it.

use std::{fmt, net::IpAddr, str::FromStr};

use swarm_state::{
    RequestError, RequestErrorKind,
    spec::{PortConfig, Protocol},
};

/// `HOST:PORT[/PROTOCOL]`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Destination {
    /// A DNS name, or an address without brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
    /// TCP or UDP.
    pub(crate) protocol: Protocol,
}

impl Destination {
    pub(crate) fn addr(&self) -> Option<IpAddr> {
        self.host.parse().ok().map(|ip: IpAddr| ip.to_canonical())
    }

    pub(super) fn with_host(&self, host: &str) -> Self {
        Self {
            host: host.to_owned(),
            ..*self
        }
    }

    pub(super) fn with_port(&self, port: u16) -> Self {
        Self {
            port,
            ..self.clone()
        }
    }

    /// Finds the port that is published with the destination's number and protocol.
    pub(super) fn find_published<'a>(&self, ports: &'a [PortConfig]) -> Option<&'a PortConfig> {
        ports
            .iter()
            .find(|port| port.published_port == self.port && port.protocol() == self.protocol)
    }

    fn parse(text: &str) -> Option<Self> {
        let (socket, protocol) = match text.split_once('/') {
            None => (text, Protocol::Tcp),
            Some((socket, "tcp")) => (socket, Protocol::Tcp),
            Some((socket, "udp")) => (socket, Protocol::Udp),
            Some(_) => return None,
        };
        let (host, port) = socket.rsplit_once(':')?;

        let host = match host.strip_prefix('[') {
            Some(rest) => rest.strip_suffix(']')?.parse::<IpAddr>().ok()?.to_string(),
            None => is_dns_name(host).then(|| host.to_owned())?,
        };
        Some(Self {
            host,
            port: port.parse().ok().filter(|port| *port != 0)?,
            protocol,
        })
    }
}

impl FromStr for Destination {
    type Err = RequestError;

    fn from_str(text: &str) -> Result<Self, RequestError> {
        Self::parse(text).ok_or_else(|| {
            let text: String = text.chars().take(MAX_NAME_LEN).collect();
            RequestError::new(
                RequestErrorKind::InvalidArgument,
                format!(
                    "{text:?} is not a destination; write NAME:PORT or ADDRESS:PORT for TCP, such \
                     as db:5432 or [fd00::2]:80, and add /udp for UDP"
                ),
            )
        })
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)?;
        } else {
            write!(f, "{}:{}", self.host, self.port)?;
        }

        if self.protocol != Protocol::Tcp {
            write!(f, "/{}", self.protocol)?;
        }
        Ok(())
    }
}

/// Also accepts IPv4 addresses, which have the same form.
fn is_dns_name(text: &str) -> bool {
    let name = text.strip_suffix('.').unwrap_or(text);
    name.len() <= MAX_NAME_LEN && name.split('.').all(is_label)
}

fn is_label(text: &str) -> bool {
    (1..=63).contains(&text.len())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

const MAX_NAME_LEN: usize = 253;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_destination_has_a_host_and_a_port() {
        for text in ["db:5432", "tasks.a_b:53/udp", "10.0.0.1:80", "[fd00::2]:80"] {
            assert_eq!(text.parse::<Destination>().unwrap().to_string(), text);
        }
        for text in ["db", ":80", "db:0", "db:80/sctp", "fd00::2:80", "a b:80"] {
            assert!(text.parse::<Destination>().is_err(), "{text}");
        }
    }
}
