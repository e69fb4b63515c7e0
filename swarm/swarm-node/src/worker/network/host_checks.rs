//! Asks whether another host's kernel answers, whatever its daemon does.

use std::{io, net::SocketAddr, pin::pin, time::Duration};

use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use swarm_state::{
    NodeId,
    worker::{HostAnswer, HostCheck, PeerState},
};
use tokio::time::{Sleep, sleep};

use super::NodeNetwork;
use crate::{clock, worker::cluster::ClusterWatch};

/// The attempts of one check that have not been answered. Each yields its round-trip time.
pub(super) struct Attempts<'a> {
    pub(super) check: HostCheck,
    echoes: FuturesUnordered<BoxFuture<'a, Option<Duration>>>,
    connections: FuturesUnordered<BoxFuture<'a, Option<Handshake>>>,
    can_echo: bool,
    /// How late our own timers have fired. This process was not running then, which is not the link's fault.
    stalled: Duration,
}

/// A host's response to a TCP connection.
#[derive(Clone, Copy)]
struct Handshake {
    round_trip: Duration,
    is_accepted: bool,
}

impl<'a> Attempts<'a> {
    pub(super) fn new(check: HostCheck) -> Self {
        Self {
            check,
            echoes: FuturesUnordered::new(),
            connections: FuturesUnordered::new(),
            can_echo: true,
            stalled: Duration::ZERO,
        }
    }

    /// Checks the host. This counts attempts instead of time, so that a pause of this process cannot fail it.
    pub(super) async fn run(
        &mut self,
        cluster: &'a ClusterWatch,
        network: &'a NodeNetwork,
    ) -> HostAnswer {
        let HostCheck {
            node, round_trip, ..
        } = self.check;
        let interval = self.check.interval();
        let mut connected = None;

        for attempt in 0..HostCheck::ATTEMPTS {
            self.echoes.push(Box::pin(async move {
                network.data_plane.echo(node.as_str()).await
            }));

            // Connections start once the first echo is overdue, so that a dead host does not take twice as
            // long to detect. They overlap, because TCP takes a second to retransmit a lost SYN.
            let is_overdue = interval * attempt > round_trip.unwrap_or_default();
            let needs_connection = !self.can_echo || is_overdue;
            if needs_connection && connected.is_none() && attempt % ECHOES_PER_CONNECTION == 1 {
                self.connections
                    .push(Box::pin(connect(cluster, network, node)));
            }

            let mut pause = pin!(sleep(interval));
            loop {
                tokio::select! {
                    biased;
                    Some(echo) = self.echoes.next() => match echo {
                        Some(round_trip) => return HostAnswer::Echo(self.link_delay(round_trip, &pause)),
                        None => self.can_echo = false,
                    },
                    Some(connection) = self.connections.next() => connected = connected.or(connection),
                    () = &mut pause => break,
                }

                if let Some(Handshake { round_trip, .. }) = connected
                    && !self.can_echo
                {
                    return HostAnswer::Connection(self.link_delay(round_trip, &pause));
                }
            }
            self.stalled += pause.deadline().elapsed();
        }

        match connected {
            Some(_) => HostAnswer::NotForwarding,
            None => HostAnswer::Silence,
        }
    }

    /// Keeps listening after a check has failed, because the host may only be slow.
    pub(super) async fn late_answer(mut self) -> Option<(NodeId, HostAnswer)> {
        // A host that has rebooted answers connections too.
        if self.can_echo || self.check.was_silent {
            self.connections.clear();
        }

        let deadline = clock::instant() + HostCheck::LATE_ANSWER_TIMEOUT;
        while clock::instant() < deadline {
            let mut pause = pin!(sleep(STALL_CHECK_INTERVAL));
            let answer = tokio::select! {
                biased;
                Some(echo) = self.echoes.next() => {
                    echo.map(|round_trip| HostAnswer::Echo(self.link_delay(round_trip, &pause)))
                }
                // A refusal may be the reply of a rebooted host to a retransmitted SYN.
                Some(handshake) = self.connections.next() => handshake
                    .filter(|handshake| handshake.is_accepted)
                    .map(|handshake| self.link_delay(handshake.round_trip, &pause))
                    .map(HostAnswer::Connection),
                () = &mut pause => None,
            };

            if let Some(answer) = answer {
                return Some((self.check.node, answer));
            }
            self.stalled += pause.deadline().elapsed();
        }
        None
    }

    /// Subtracts our own stalls from a round trip that has ended during `pause`.
    fn link_delay(&self, round_trip: Duration, pause: &Sleep) -> Duration {
        round_trip.saturating_sub(self.stalled + pause.deadline().elapsed())
    }
}

/// Returns once a host no longer forwards packets to this one. `Liveness` cannot tell, because it stops
/// checking a node that the managers have declared down.
pub(super) async fn wait_until_silent(cluster: &ClusterWatch, network: &NodeNetwork, node: NodeId) {
    let mut silences = 0;
    while silences < SILENCES_IN_A_ROW {
        let check = HostCheck {
            node,
            round_trip: cluster.absent.get().round_trip(node),
            was_silent: silences > 0,
        };

        let answer = Attempts::new(check).run(cluster, network).await;

        // A late answer to one of `Liveness`'s earlier checks shows that ours were too short.
        if cluster.absent.get().round_trip(node) > check.round_trip {
            silences = 0;
            continue;
        }

        match answer {
            HostAnswer::Silence | HostAnswer::NotForwarding => silences += 1,
            // A node that has left has removed its networks, but its host still refuses connections.
            HostAnswer::Connection(_) if cluster.absent.get().state(node) == PeerState::Left => {
                return;
            }
            HostAnswer::Echo(_) | HostAnswer::Connection(_) => {
                silences = 0;
                sleep(RECHECK_INTERVAL).await;
            }
        }
    }
}

/// Returns how long the peer took to accept or refuse a TCP connection, either of which proves that its
/// kernel is alive. The gossip port is used because firewalls between nodes have to allow it.
async fn connect(cluster: &ClusterWatch, network: &NodeNetwork, node: NodeId) -> Option<Handshake> {
    let ip = cluster
        .assignment()?
        .nodes
        .iter()
        .find(|peer| peer.id == node)?
        .addr?;
    let addr = SocketAddr::new(ip, network.config.node.gossip_port);

    let started = clock::instant();
    match network.config.addresses.target(addr).connect().await {
        Err(error) if error.kind() != io::ErrorKind::ConnectionRefused => None,
        result => Some(Handshake {
            round_trip: clock::instant() - started,
            is_accepted: result.is_ok(),
        }),
    }
}

/// A busy host can miss a single check.
const SILENCES_IN_A_ROW: u32 = 2;
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A shorter stall goes unnoticed, but is not enough to make a link look slow.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);
const ECHOES_PER_CONNECTION: u32 = 3;
