//! The string form of allow lists, used by both labels and serde.

use alloc::string::{String, ToString};
use alloc::{vec, vec::Vec};
use core::{fmt, net::IpAddr, str::FromStr};

use ipnet::IpNet;

use super::client::{ANYONE, HOST};
use super::{AllowList, Permission, PortRange, internet};
use crate::Protocol;

/// A syntax error in an [`AllowList`].
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("at character {position}, {text:?} {problem}; an example: {example}")]
#[non_exhaustive]
pub struct AllowListError {
    /// The character position of the error, starting at 1.
    pub position: usize,
    /// The offending part, truncated to 64 characters.
    pub text: String,
    problem: &'static str,
    example: &'static str,
}

/// A part of the input, and what is wrong with it.
type Mistake<'t> = (&'t str, &'static str);

/// The permissions that one entry stands for.
type Parsed<'t, P> = Result<Vec<Permission<P>>, Mistake<'t>>;

impl FromStr for AllowList<String> {
    type Err = AllowListError;

    fn from_str(text: &str) -> Result<Self, AllowListError> {
        parse_list(text, service_entry, "api:5432/tcp, backup")
    }
}

impl FromStr for AllowList<IpNet> {
    type Err = AllowListError;

    fn from_str(text: &str) -> Result<Self, AllowListError> {
        let example = "203.0.113.0/24, 192.0.2.7:443/tcp, [2001:db8::/32]:53/udp, internet:443";
        parse_list(text, subnet_entry, example)
    }
}

fn parse_list<P>(
    text: &str,
    parse_entry: fn(&str) -> Parsed<'_, P>,
    example: &'static str,
) -> Result<AllowList<P>, AllowListError> {
    if text.trim() == NONE {
        return Ok(AllowList::default());
    }

    parse_entries(text, parse_entry).map_err(|(part, problem)| {
        // Every part is a slice of the text, so the difference of the pointers is its offset.
        let offset = part.as_ptr().addr() - text.as_ptr().addr();
        let before = &text[..offset];
        AllowListError {
            position: before.chars().count() + 1,
            text: part.chars().take(64).collect(),
            problem,
            example,
        }
    })
}

fn parse_entries<P>(
    text: &str,
    parse_entry: fn(&str) -> Parsed<'_, P>,
) -> Result<AllowList<P>, Mistake<'_>> {
    let mut permissions = Vec::new();
    for (index, entry) in text.split(',').map(str::trim).enumerate() {
        permissions.extend(match entry {
            "" => Err((entry, "is empty; write none to allow nothing")),
            NONE => Err((entry, "cannot be combined with other entries")),
            _ if index >= MAX_ENTRIES => Err((entry, "is beyond the limit of 1,024 entries")),
            _ => parse_entry(entry),
        }?);

        if permissions.len() > MAX_PERMISSIONS {
            return Err((
                entry,
                "makes the list too long; combine the ports of internet into ranges",
            ));
        }
    }
    Ok(permissions.into_iter().collect())
}

fn service_entry(entry: &str) -> Parsed<'_, String> {
    let (name, ports) = match entry.split_once(':') {
        Some((name, ports)) => (name, Some(ports)),
        None => (entry, None),
    };

    if !is_client(name) {
        return Err((
            name,
            "is not the name of a service, STACK/*, swarm.host or *",
        ));
    }

    // In `api:80,443`, the user almost certainly meant a second port, not a service named 443.
    if name.chars().all(|c| c.is_ascii_digit()) {
        return Err((name, "is a port without a service; repeat the name"));
    }

    Ok(vec![Permission {
        peer: name.to_string(),
        ports: ports.map(port_range).transpose()?,
    }])
}

fn is_client(text: &str) -> bool {
    let name = match text.split_once('/') {
        None if text == ANYONE || text == HOST => return true,
        Some((".", ANYONE)) => return true,
        Some((name, ANYONE) | ("" | ".", name)) => name,
        Some(_) | None => text,
    };

    (1..=63).contains(&name.len())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_')
}

fn subnet_entry(entry: &str) -> Parsed<'_, IpNet> {
    // An IPv6 address contains colons, so it needs brackets before a port.
    let (subnet, ports) = if let Some(rest) = entry.strip_prefix('[') {
        let unclosed = (entry, "needs \"]:\" and a port after the address");
        let (subnet, ports) = rest.split_once("]:").ok_or(unclosed)?;
        (subnet, Some(ports))
    } else {
        match entry.split_once(':') {
            Some((subnet, ports)) if !ports.contains(':') => (subnet, Some(ports)),
            Some(_) | None => (entry, None),
        }
    };

    if subnet == INTERNET {
        return Ok(internet_at(ports.map(port_range).transpose()?));
    }

    let peer = subnet
        .parse::<IpNet>()
        .or_else(|_| subnet.parse::<IpAddr>().map(IpNet::from))
        .map_err(|_| (subnet, "is neither an address nor a subnet"))?;
    if peer != peer.trunc() {
        return Err((subnet, "is not the first address of its subnet"));
    }

    let ports = ports.map(port_range).transpose()?;
    Ok(vec![Permission { peer, ports }])
}

fn internet_at(ports: Option<PortRange>) -> Vec<Permission<IpNet>> {
    internet::subnets()
        .into_iter()
        .map(|peer| Permission { peer, ports })
        .collect()
}

fn port_range(text: &str) -> Result<PortRange, Mistake<'_>> {
    let (numbers, protocol) = match text.split_once('/') {
        Some((numbers, name)) => {
            let protocol = name
                .parse()
                .map_err(|_| (name, "is not tcp, udp or sctp"))?;
            (numbers, protocol)
        }
        None => (text, Protocol::Tcp),
    };

    let (from, to) = numbers.split_once('-').unwrap_or((numbers, numbers));
    let first = port(from)?;
    let last = port(to)?;
    if first > last {
        return Err((numbers, "ends before it begins"));
    }

    Ok(PortRange {
        protocol,
        first,
        last,
    })
}

fn port(text: &str) -> Result<u16, Mistake<'_>> {
    let port = text.parse().ok().filter(|port| *port != 0);
    port.ok_or((text, "is not a port from 1 to 65535"))
}

/// Writes `internet` again wherever the list has the subnets that the word expands to.
impl fmt::Display for AllowList<IpNet> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = self.entries();
        if rest.is_empty() {
            return f.write_str(NONE);
        }

        let mut separator = "";
        while let Some((entry, others)) = rest.split_first() {
            if entry.peer == internet::FIRST
                && let Some(others) = rest.strip_prefix(internet_at(entry.ports).as_slice())
            {
                let word = Permission {
                    peer: INTERNET.to_string(),
                    ports: entry.ports,
                };
                write!(f, "{separator}{word}")?;
                rest = others;
            } else {
                write!(f, "{separator}{entry}")?;
                rest = others;
            }
            separator = ", ";
        }
        Ok(())
    }
}

impl fmt::Display for AllowList<String> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((first, others)) = self.entries().split_first() else {
            return f.write_str(NONE);
        };
        write!(f, "{first}")?;
        others.iter().try_for_each(|entry| write!(f, ", {entry}"))
    }
}

impl fmt::Display for Permission<String> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ports {
            Some(ports) => write!(f, "{}:{ports}", self.peer),
            None => f.write_str(&self.peer),
        }
    }
}

impl fmt::Display for Permission<IpNet> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let peer = if self.peer.prefix_len() == self.peer.max_prefix_len() {
            self.peer.addr().to_string()
        } else {
            self.peer.to_string()
        };

        match (self.ports, self.peer) {
            (Some(ports), IpNet::V4(_)) => write!(f, "{peer}:{ports}"),
            (Some(ports), IpNet::V6(_)) => write!(f, "[{peer}]:{ports}"),
            (None, _) => f.write_str(&peer),
        }
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.first)?;
        if self.last != self.first {
            write!(f, "-{}", self.last)?;
        }
        write!(f, "/{}", self.protocol)
    }
}

#[cfg(feature = "serde")]
impl<P> serde::Serialize for AllowList<P>
where
    Self: fmt::Display,
{
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(feature = "serde")]
impl<'de, P> serde::Deserialize<'de> for AllowList<P>
where
    Self: FromStr<Err = AllowListError>,
{
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

const NONE: &str = "none";
const INTERNET: &str = "internet";
const MAX_ENTRIES: usize = 1024;
/// Leaves room for at least 16 entries of `internet`.
const MAX_PERMISSIONS: usize = 4096;
