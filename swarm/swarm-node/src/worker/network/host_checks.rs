//! Asks whether another host's kernel answers, whatever its daemon does.

use std::{io, net::SocketAddr, pin::pin, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use swarm_state::{NodeId, worker::HostAnswer};
use tokio::time::sleep;

use super::NodeNetwork;
use crate::worker::cluster::ClusterWatch;

/// Returns once a host no longer forwards packets to this one. `Liveness` cannot tell, because it stops
/// checking a node that the managers have declared down.
pub(super) async fn wait_until_silent(cluster: &ClusterWatch, network: &NodeNetwork, node: NodeId) {
    let mut silences = 0;
    while silences < SILENCES_IN_A_ROW {
        match check_host(cluster, network, node).await {
            HostAnswer::Silence | HostAnswer::NotForwarding => silences += 1,
            // A node that has left has removed its networks, but its host still refuses connections.
            HostAnswer::Connection if cluster.absent.borrow().left.contains(&node) => return,
            HostAnswer::Echo | HostAnswer::Connection => {
                silences = 0;
                sleep(RECHECK_INTERVAL).await;
            }
        }
    }
}

pub(super) async fn check_host(
    cluster: &ClusterWatch,
    network: &NodeNetwork,
    node: NodeId,
) -> HostAnswer {
    // The two checks overlap, so that a dead host does not take twice as long to detect. An echo
    // normally returns before the first connection is tried.
    let mut echo = pin!(network.data_plane.echo(node.as_str()));
    let mut connection = pin!(async {
        sleep(ECHO_HEAD_START).await;
        answers_connections(cluster, network, node).await
    });
    let (has_echoed, is_alive) = tokio::select! {
        has_echoed = &mut echo => (has_echoed, has_echoed == Some(true) || connection.await),
        is_alive = &mut connection => (echo.await, is_alive),
    };

    // `None` means that no echo could be tried.
    match has_echoed {
        Some(true) => HostAnswer::Echo,
        Some(false) if is_alive => HostAnswer::NotForwarding,
        None if is_alive => HostAnswer::Connection,
        Some(false) | None => HostAnswer::Silence,
    }
}

/// Whether the peer's kernel is alive, which either an accepted or a refused TCP connection proves. The
/// gossip port is used because firewalls between nodes have to allow it.
async fn answers_connections(cluster: &ClusterWatch, network: &NodeNetwork, node: NodeId) -> bool {
    let assignment = cluster.assignment();
    let Some(ip) = assignment
        .iter()
        .flat_map(|assignment| &assignment.nodes)
        .find(|peer| peer.id == node)
        .and_then(|peer| peer.addr)
    else {
        return false;
    };
    let addr = SocketAddr::new(ip, network.config.node.gossip_port);
    let target = network.config.addresses.target(addr);

    // TCP takes a second to retransmit a lost SYN, so start overlapping attempts instead.
    let mut attempts = FuturesUnordered::new();
    for _ in 0..CONNECTION_ATTEMPTS {
        attempts.push(async move {
            match target.connect().await {
                Ok(_) => true,
                Err(error) => error.kind() == io::ErrorKind::ConnectionRefused,
            }
        });

        let answered = async {
            while let Some(has_answered) = attempts.next().await {
                if has_answered {
                    return Some(());
                }
            }
            None
        };

        // If all attempts so far have failed, the first branch is disabled and the pause still runs to its
        // end.
        tokio::select! {
            biased;
            Some(()) = answered => return true,
            () = sleep(CONNECTION_INTERVAL) => {}
        }
    }
    false
}

/// A busy host can miss a single check.
const SILENCES_IN_A_ROW: u32 = 2;
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
const ECHO_HEAD_START: Duration = Duration::from_millis(20);
const CONNECTION_ATTEMPTS: u32 = 4;
const CONNECTION_INTERVAL: Duration = Duration::from_millis(125);
