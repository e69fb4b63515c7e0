//! Converts between the types of the gossip agent and those of the swarm, publishes records, and checks its port.

use std::net::SocketAddr;

use overlay_gossip::{Bytes, Key, MemberState, NetworkId, Phase, PublishError, tokio::Agent};
use swarm_io::is_new_failure;
use swarm_state::{Assignment, RequestError, worker::GossipMember};
use tokio::net::{TcpListener, UdpSocket};

use crate::errors::listen_error;

/// Checks that an agent could listen on `addr`. Unlike the agent's own error, this one names the protocol.
pub(crate) async fn check_port(addr: SocketAddr) -> Result<TcpListener, RequestError> {
    let explain = |protocol, error| listen_error(&format!("{addr}/{protocol} for gossip"), error);

    let udp = UdpSocket::bind(addr).await;
    udp.map_err(|error| explain("udp", error))?;

    let tcp = TcpListener::bind(addr).await;
    tcp.map_err(|error| explain("tcp", error))
}

/// Returns the gossip members that are swarm nodes, skipping any whose name is not a node id.
pub(crate) fn members(agent: &Agent) -> Vec<GossipMember> {
    let mut nodes = Vec::new();
    for member in agent.members().iter() {
        if let Ok(node) = member.name.as_str().parse() {
            nodes.push(GossipMember {
                node,
                addr: member.addr.ip(),
                is_up: member.state.is_up(),
                is_suspected: member.state == MemberState::Suspect,
                has_left: member.state == MemberState::Left,
            });
        }
    }
    nodes
}

/// Publishes one of this node's records without waiting, and logs a failure.
pub(crate) fn publish(
    agent: &Agent,
    network: NetworkId,
    table: &'static str,
    key: &str,
    phase: Phase,
    value: Bytes,
) {
    // Publishing would join the network too, but without asking its nodes for their records.
    if phase != Phase::Gone {
        agent.join_network(network.clone());
    }

    let name = agent.name().clone();
    let span = tracing::Span::current();
    agent.publish_in_background(
        network,
        table,
        key,
        phase,
        value,
        move |result| match result {
            Ok(()) => {}
            // The worker is stopping, or the record says "not ready" already: one that is held back is draining.
            Err(error @ (PublishError::Stopped | PublishError::PhaseBackwards { .. })) => {
                tracing::debug!(parent: &span, table, %error, "did not publish a record");
            }
            Err(error) => {
                if is_new_failure((&name, table), &error) {
                    tracing::warn!(parent: &span, table, %error, "cannot publish a record");
                }
            }
        },
    );
}

/// The gossip keys, the current one first.
pub(crate) fn keys(assignment: &Assignment) -> Vec<Key> {
    assignment
        .gossip_keys
        .iter()
        .filter_map(|key| Key::new(key.0).ok())
        .collect()
}
