//! Looks for managers of other epochs, and decides whether this node follows them.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, SocketAddr},
};

use futures_util::{StreamExt as _, stream};
use overlay_dataplane::health::Pace;
use overlay_gossip::{Config, NameProbe, NodeName, Profile};
use swarm_io::tick;
use swarm_state::{
    NodeId, State,
    epochs::{Decision, Observer, RaftView, Role},
};
use tokio::{
    net::{TcpStream, UdpSocket},
    time::timeout,
};

use crate::{
    clock,
    config::NodeConfig,
    credentials::Greeted,
    epoch::{Epochs, Successor},
    manager::Manager,
    rpc::greeting::Welcome,
    worker::{self, Worker},
};

/// Greets every address at which there may be a manager of another epoch, until the node stops.
///
/// Nobody tells a node reliably about a recovery, so it follows up on hints: earlier connections, gossip with a
/// foreign label (see [`call_missing_nodes`]), and the managers that our own recovery has replaced.
pub(super) async fn watch(worker: &Worker, manager: Option<&Manager>) {
    let mut calls = 0;

    loop {
        let mut addrs = worker.credentials().epochs.take_addresses_to_greet();
        if let Some(stats) = worker.gossip().map(|gossip| gossip.stats())
            && std::mem::replace(&mut calls, stats.wrong_label) != stats.wrong_label
        {
            addrs.extend(stats.wrong_label_from);
        }

        if manager.is_some()
            && let Some(assignment) = worker.assignment()
        {
            addrs.extend(&assignment.replaced_managers);
        }

        // Greeting a lost host takes until its timeout, so the pause runs meanwhile instead of being added to that.
        tokio::join!(meet(worker, manager, addrs), tick(Pace::ROUND));
    }
}

async fn meet(worker: &Worker, manager: Option<&Manager>, mut addrs: BTreeSet<SocketAddr>) {
    if addrs.is_empty() {
        return;
    }
    let credentials = worker.credentials();
    let epochs = &credentials.epochs;

    // A worker without a session needs to know whether its own managers are really gone.
    let has_session = worker.leader().has_session();
    if manager.is_none()
        && !has_session
        && let Some(assignment) = worker.assignment()
    {
        addrs.extend(worker::manager_addresses(&assignment));
    }

    let (ours, others): (Vec<_>, Vec<_>) = credentials
        .greet(&addrs)
        .await
        .into_iter()
        .partition(|greeted| greeted.welcome.statement.epoch() == epochs.own());
    let has_manager = has_session || worker.leader().has_session() || !ours.is_empty();

    for Greeted {
        addr,
        node,
        welcome,
    } in others
    {
        let decision = decide(epochs, manager, has_manager, node, &welcome);
        if decision != Decision::Ignore {
            epochs.greet_later(addr);
        }

        let statement = welcome.statement;
        match decision {
            Decision::Follow => {
                epochs.follow(Successor {
                    statement,
                    manager: addr,
                });
                return;
            }
            Decision::Wait if statement.status.is_contested => epochs.note_conflict(addr),
            Decision::Ignore | Decision::ExpectFollower | Decision::Wait => {}
            Decision::Refuse => {
                epochs.refuse(addr, statement.epoch()).await;
                epochs.note_conflict(addr);
            }
        }
    }
}

/// Gathers what this node knows, and lets [`Observer`] decide about the manager `node`.
fn decide(
    epochs: &Epochs,
    manager: Option<&Manager>,
    has_manager: bool,
    node: NodeId,
    welcome: &Welcome,
) -> Decision {
    let status = epochs.statement().status;
    let refused = epochs.refused_epochs();
    let other_raft = RaftView {
        has_leader: welcome.has_leader,
        committed: welcome.committed,
    };
    let decide_as = |role: Role<'_>| {
        let observer = Observer {
            status: &status,
            left: &epochs.stored.left,
            refused: &refused,
            role,
        };
        observer.decide(node, &welcome.statement.status, other_raft)
    };

    let Some(manager) = manager else {
        return decide_as(Role::Worker { has_manager });
    };
    let raft = RaftView {
        has_leader: manager.has_leader(),
        committed: manager.committed(),
    };
    manager.read(|state| decide_as(Role::Manager { state, raft }))
}

/// Tells the nodes that have not returned after a recovery where this manager is.
///
/// They may not know our address, and we cannot connect to them, because workers listen only for gossip, whose
/// keys may have changed since the backup. But a gossip agent notes the source of a datagram with a foreign
/// label, so we send them one. It is unauthenticated and only a hint: the node then greets us over TLS.
pub(super) async fn call_missing_nodes(
    config: &NodeConfig,
    worker: &Worker,
    manager: Option<&Manager>,
) {
    let credentials = worker.credentials();
    let Some(manager) = manager else {
        return;
    };
    let source = SocketAddr::new(
        credentials.addresses.control.local,
        credentials.addresses.port,
    );

    loop {
        tick(Pace::ROUND).await;
        let missing = manager.read(missing_nodes);
        if let Err(error) = call(source, &missing, config.gossip_port).await {
            tracing::debug!(%error, "cannot call the nodes that have not returned");
        }

        // The leader replaces the tasks of a node that stays away. If the node's gossip port is open, it is
        // running and may only be waiting for an operator, so its tasks have to be kept.
        let checks =
            stream::iter(missing).for_each_concurrent(MAX_CHECKS, |(node, ip)| async move {
                if is_listening(SocketAddr::new(ip, config.gossip_port)).await {
                    manager.await_node(node);
                }
            });
        checks.await;
    }
}

pub(super) async fn is_listening(addr: SocketAddr) -> bool {
    matches!(
        timeout(Pace::ROUND, TcpStream::connect(addr)).await,
        Ok(Ok(_))
    )
}

/// Returns the nodes that have not returned, except those whose address now belongs to another node.
fn missing_nodes(state: &State) -> Vec<(NodeId, IpAddr)> {
    if !state.nodes().values().any(|node| node.status.is_returning) {
        return Vec::new();
    }

    let (missing, present): (Vec<_>, Vec<_>) = state
        .nodes()
        .values()
        .partition(|node| node.status.is_returning && node.manager.is_none());
    let taken: BTreeSet<IpAddr> = present.iter().filter_map(|node| node.status.addr).collect();

    missing
        .iter()
        .filter_map(|node| Some((node.id, node.status.addr?)))
        .filter(|(_, ip)| !taken.contains(ip))
        .collect()
}

async fn call(source: SocketAddr, nodes: &[(NodeId, IpAddr)], port: u16) -> io::Result<()> {
    if nodes.is_empty() {
        return Ok(());
    }

    let mut foreign = Config::new(
        NodeName::new(LABEL).map_err(io::Error::other)?,
        Profile::Fast,
    );
    foreign.label = LABEL.to_owned();
    let probe = NameProbe::new(&foreign, u64::from_be_bytes(clock::random()));

    let socket = UdpSocket::bind(source).await?;
    for (_, ip) in nodes {
        let _ = socket.send_to(probe.datagram(), (*ip, port)).await; // a lost host may have no route
    }
    Ok(())
}

/// Limits the concurrent port checks, each of which takes a socket.
const MAX_CHECKS: usize = 128;
const LABEL: &str = "recovery";
