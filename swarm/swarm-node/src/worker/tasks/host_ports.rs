//! Allocates the ports that a task publishes in `host` mode.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::atomic::{AtomicU16, Ordering},
};

use socket2::{Domain, Socket, Type};
use swarm_state::spec::{PortConfig, Protocol, PublishMode};

use crate::{model::HostPort, worker::network::NodeNetwork};

/// Returns the `host`-mode ports, choosing a free number for any that lack one.
pub(super) fn select_host_ports(
    network: &NodeNetwork,
    ports: &[PortConfig],
) -> Result<Vec<PortConfig>, String> {
    let mut selected = Vec::new();
    for port in ports.iter().filter(|port| port.mode() == PublishMode::Host) {
        let mut port = port.clone();
        port.protocol = Some(port.protocol());

        if port.published_port == 0 {
            let free = free_port(network, port.protocol(), ports);
            port.published_port = free.ok_or("this node has no free port for the task")?;
        }
        selected.push(port);
    }
    Ok(selected)
}

/// Finds a free port. The counter is shared so that tasks starting concurrently don't pick the same one.
fn free_port(network: &NodeNetwork, kind: Protocol, requested: &[PortConfig]) -> Option<u16> {
    static NEXT: AtomicU16 = AtomicU16::new(0);

    (0..COUNT)
        .map(|_| FIRST + NEXT.fetch_add(1, Ordering::Relaxed) % COUNT)
        .find(|&port| {
            let candidate = HostPort::new(kind.into(), port, port);
            requested.iter().all(|other| other.published_port != port)
                && network.port_user(&[candidate], None, None).is_none()
                && can_bind(kind, port)
        })
}

fn can_bind(protocol: Protocol, port: u16) -> bool {
    let kind = match protocol {
        Protocol::Tcp | Protocol::Sctp => Type::STREAM,
        Protocol::Udp => Type::DGRAM,
    };

    let addr = SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
    Socket::new(Domain::IPV4, kind, None).is_ok_and(|socket| socket.bind(&addr.into()).is_ok())
}

/// As in Docker, host ports start just above the range that the routing mesh allocates from.
const FIRST: u16 = 32_768;
const COUNT: u16 = 16_384;
