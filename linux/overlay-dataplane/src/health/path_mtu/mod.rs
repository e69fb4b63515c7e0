//! Path MTU discovery between the VTEPs, with probes and without ICMP ([RFC 8899]).
//!
//! ```text
//!   host A                                              host B
//!     probe: N bytes, DF, to the port of VXLAN ───────▶ tproxy ─▶ socket
//!     socket ◀─ tproxy ◀─────────────────────────────── ack: N, and the limit of B
//! ```
//!
//! Each host measures the paths to all others, and includes the smallest result, its *limit*, in every ack.
//! The smallest limit of any host is the cluster's *path MTU*, which determines [`Topology::mtu_of`] and
//! [`Topology::ingress_mtu`]. All hosts must agree on it even if only one direction of one path is small,
//! because an overlay network is a single link and an interface drops frames that exceed its own MTU.
//!
//! | module | concern |
//! |---|---|
//! | `message` | probes and acks on the wire |
//! | `search` | which sizes are sent to one host, and what their loss proves |
//! | `tunnel` | in which directions packets pass, and how long they take |
//! | `discovery` | the searches of all paths, and the result for the cluster; no I/O |
//!
//! The socket, the clock and the file that keeps the result over a restart are in `driver::probes`.
//!
//! [RFC 8899]: https://www.rfc-editor.org/rfc/rfc8899

mod discovery;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod message;
mod search;
#[cfg(test)]
mod tests;
mod tunnel;

use overlay_core::mtu::MIN_IPV6;

pub use self::tunnel::{Tunnel, TunnelState};
pub(crate) use self::{
    discovery::{Discovery, Output},
    message::{Kind, Message},
};
use crate::{
    DataPlaneFailure, FailedObject, Report,
    model::{topology::Topology, underlay::HostIpv6},
};

/// Reports the features that the path MTU is too small for. Workloads are started regardless.
pub(crate) fn add_failures(report: &mut Report, topology: &Topology) {
    let underlay = &topology.underlay;

    if let Some(error) = &underlay.path.socket_error {
        let reason = format!("cannot probe the path MTU to other nodes: {error}");
        report.add_failure(FailedObject::OtherProgram, reason);
    }

    if let Some(ingress) = &topology.ingress {
        let fitting = ingress.network.tunnel_mtu(underlay);
        let has_ipv6_clients = underlay.profile().has_ipv6_address;
        if underlay.ipv6 == HostIpv6::MtuTooSmall && has_ipv6_clients {
            let reason = format!(
                "published ports are not served over IPv6: it needs an MTU of {MIN_IPV6}, but only \
                 {fitting} bytes fit into the tunnels between the nodes"
            );
            report.add_failure(FailedObject::OtherProgram, reason);
        }
    }

    for (id, network) in &topology.overlays {
        let fitting = network.tunnel_mtu(&topology.underlay);
        let needed = topology.mtu_of(network);
        if fitting < needed {
            let reason = format!(
                "IPv6 needs an MTU of {needed}, but only {fitting} bytes fit into the \
                 tunnels; larger IPv6 packets are lost unless IP fragments pass between the nodes"
            );
            report.failures.push(DataPlaneFailure {
                impaired_network: Some(id.clone()),
                ..DataPlaneFailure::new(FailedObject::OtherProgram, reason)
            });
        }
    }
}
