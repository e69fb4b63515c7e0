//! Translates `docker run -p` and `-P` into an attachment's host ports.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;

use axum::http::StatusCode;
use swarm_api::{ContainerConfig, ContainerDetails, NetworkSettings, PortBinding, PortMap};
use swarm_node::{HostPort, unstable::Protocol};
use tokio::net::{TcpListener, UdpSocket};

use crate::api::app::records::parse_optional;
use crate::api::error::{ApiError, truncated};

/// One entry of `PortBindings`.
#[derive(Debug, Eq, PartialEq)]
struct Binding {
    protocol: Protocol,
    target_port: u16,
    host_addr: Option<IpAddr>,
    /// The range to pick a host port from, where 0 means any ephemeral port.
    host_ports: RangeInclusive<u16>,
}

/// Checks the ports in a request to create a container.
pub(crate) fn check(settings: &ContainerConfig) -> Result<(), ApiError> {
    parse(&settings.host_config.port_bindings).map(drop)
}

/// Whether the engine has opened any port of a running container.
pub(super) fn are_published_by_engine(details: &ContainerDetails) -> bool {
    // Check the networks too, because Podman lists bindings even for a container that is in none of them.
    let NetworkSettings {
        networks, ports, ..
    } = &details.network_settings;
    !networks.is_empty()
        && ports
            .values()
            .flatten()
            .any(|bindings| !bindings.is_empty())
}

/// The ports that the engine has opened for a container.
pub(super) fn of_engine(details: &ContainerDetails) -> Vec<HostPort> {
    let mut ports = Vec::new();
    if details.state.running && are_published_by_engine(details) {
        // The engine only reports what `check` has let pass.
        for binding in parse(&details.network_settings.ports).unwrap_or_default() {
            add(&mut ports, &binding, *binding.host_ports.start());
        }
    }
    ports
}

/// Whether the engine would publish ports for a container if that were in one of its bridge networks.
pub(super) fn has_bindings(details: &ContainerDetails) -> bool {
    !details.host_config.port_bindings.is_empty()
}

/// The ports that the request or the image exposes, such as `80/tcp`.
pub(super) fn exposed(settings: &ContainerConfig, details: &ContainerDetails) -> BTreeSet<String> {
    let of_request = settings.exposed_ports.keys();
    of_request
        .chain(details.config.exposed_ports.keys())
        .cloned()
        .collect()
}

/// What `-p` and `-P` ask for. `details` is the `inspect` output, which lists the image's exposed ports.
pub(super) fn requested(settings: &ContainerConfig, details: &ContainerDetails) -> PortMap {
    let mut requested = settings.host_config.port_bindings.clone();

    // `-P` publishes every exposed port that has no binding yet. An empty binding asks for any free host
    // port.
    if settings.host_config.publish_all_ports {
        for port in exposed(settings, details) {
            requested
                .entry(port)
                .or_insert_with(|| Some(vec![PortBinding::default()]));
        }
    }
    requested
}

/// Picks the host ports for one run. `default_addr` applies to bindings that have no host address.
pub(super) async fn select(
    requested: &PortMap,
    default_addr: Option<IpAddr>,
) -> Result<Vec<HostPort>, ApiError> {
    let mut ports = Vec::new();
    let mut taken = BTreeSet::new();
    for mut binding in parse(requested)? {
        binding.host_addr = binding.host_addr.or(default_addr);
        let host_port = select_host_port(&binding, &taken).await?;
        taken.insert((binding.protocol, host_port));
        add(&mut ports, &binding, host_port);
    }
    Ok(ports)
}

/// Replaces each request for any free host port with one that is free now.
pub(super) async fn fix_automatic(requested: &mut PortMap) -> Result<(), ApiError> {
    let mut taken = BTreeSet::new();
    let bindings = parse(requested)?;
    let entries = requested.values_mut().flatten().flatten();
    for (binding, entry) in bindings.iter().zip(entries) {
        if binding.host_ports == (0..=0) {
            let port = select_host_port(binding, &taken).await?;
            taken.insert((binding.protocol, port));
            entry.host_port = port.to_string();
        }
    }
    Ok(())
}

/// Wildcard bindings cover both IP versions, so `-p 0.0.0.0:80:80 -p [::]:80:80` collapses to one port.
fn add(ports: &mut Vec<HostPort>, binding: &Binding, host_port: u16) {
    let mut port = HostPort::new(binding.protocol.into(), host_port, binding.target_port);
    port.host_addr = binding.host_addr.filter(|addr| !addr.is_unspecified());
    if !ports.contains(&port) {
        ports.push(port);
    }
}

fn parse(requested: &PortMap) -> Result<Vec<Binding>, ApiError> {
    let mut bindings = Vec::new();
    for (key, entries) in requested {
        let (number, protocol) = key.split_once('/').unwrap_or((key, "tcp"));
        let protocol = match protocol {
            "tcp" => Protocol::Tcp,
            "udp" => Protocol::Udp,
            _ => {
                return Err(ApiError::bad_request(format!(
                    "cannot publish {} in an overlay network; use TCP or UDP",
                    truncated(key)
                )));
            }
        };

        for entry in entries.iter().flatten() {
            let range = &entry.host_port;
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            bindings.push(Binding {
                protocol,
                target_port: parse_port(number)?,
                host_addr: parse_optional(&entry.host_ip, "host address")?,
                host_ports: parse_port(first)?..=parse_port(last)?,
            });
        }
    }
    Ok(bindings)
}

fn parse_port(text: &str) -> Result<u16, ApiError> {
    Ok(parse_optional(text, "port")?.unwrap_or(0))
}

/// Picks a free port from the binding's range. A fixed port isn't tested, because `attach` gives a better error.
async fn select_host_port(
    binding: &Binding,
    taken: &BTreeSet<(Protocol, u16)>,
) -> Result<u16, ApiError> {
    let first = *binding.host_ports.start();
    let last = *binding.host_ports.end();
    if first == last && first != 0 {
        return Ok(first);
    }

    // Binding port 0 lets the kernel choose an ephemeral port.
    let ephemeral = std::iter::repeat_n(0, if first == 0 { EPHEMERAL_ATTEMPTS } else { 0 });
    for candidate in ephemeral.chain(first..=last) {
        if let Some(port) = try_port(binding.protocol, candidate).await
            && !taken.contains(&(binding.protocol, port))
        {
            return Ok(port);
        }
    }

    let text = format!("no host port is free in {first}-{last}; use other ports");
    Err(ApiError::new(StatusCode::CONFLICT, text))
}

async fn try_port(protocol: Protocol, port: u16) -> Option<u16> {
    let addr = (Ipv4Addr::UNSPECIFIED, port);
    let bound = if protocol == Protocol::Udp {
        UdpSocket::bind(addr).await.ok()?.local_addr()
    } else {
        TcpListener::bind(addr).await.ok()?.local_addr()
    };
    Some(bound.ok()?.port())
}

/// The test socket is closed right away, so the kernel may offer a port that we have just picked for this
/// container.
const EPHEMERAL_ATTEMPTS: usize = 8;

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn bindings_have_ranges_addresses_and_defaults() {
        let requested = json!({"53/udp": [{"HostIp": "::1", "HostPort": "10-12"}], "80": [{}]});
        let [udp, tcp] = &parse(&from_value(requested).unwrap()).unwrap()[..] else {
            panic!("not two bindings");
        };
        assert_eq!((udp.protocol, &udp.host_ports), (Protocol::Udp, &(10..=12)));
        assert_eq!(udp.host_addr, "::1".parse().ok());
        assert_eq!((tcp.target_port, &tcp.host_ports), (80, &(0..=0)));

        for invalid in [
            json!({"1/sctp": [{}]}),
            json!({"1": [{"HostPort": "70000"}]}),
        ] {
            assert_eq!(
                parse(&from_value(invalid).unwrap()).unwrap_err().status,
                400
            );
        }
    }
}
