//! Sends Raft messages to the other managers, over one connection per peer, and another one for
//! snapshots.

use std::{collections::BTreeMap, io::ErrorKind, sync::Arc, time::Duration};

use bytes::Bytes;
use overlay_raft::{MemberId, Transmit};
use swarm_state::NodeId;
use tokio::{
    sync::{
        Notify,
        mpsc::{self, UnboundedReceiver, error::TrySendError},
    },
    time::{sleep, timeout},
};

use super::{raft_member::ManagerCore, state_machine::MemberContext};
use crate::{
    clock,
    rpc::{Connection, messages::Hello},
};

/// The queue length per peer. Overflow is dropped, which is safe because Raft retransmits.
const MAX_QUEUED_MESSAGES: usize = 4096;
/// Pause after a failed connection.
const RETRY_INTERVAL: Duration = Duration::from_millis(150);
/// A connection is considered idle after this long without a message. Heartbeats keep the leader's
/// connections busy.
const IDLE_TIME: Duration = Duration::from_millis(500);
/// Delays between probes of a leader that may have exited. One probe is not enough, because an exiting
/// process can close its connections before its listening socket.
const CHECK_PAUSES: [Duration; 4] = [
    Duration::ZERO,
    Duration::from_millis(10),
    Duration::from_millis(40),
    Duration::from_millis(150),
];
/// Timeout for each of those probes.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// The peer never writes, so only missing TCP acknowledgements reveal a dead connection.
const ACK_TIMEOUT: Duration = Duration::from_secs(5);
/// A message of this length may congest a slow link.
const LONG_MESSAGE_LEN: usize = 64 << 10;

/// A connection to a peer.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Route {
    to: MemberId,
    is_for_snapshots: bool,
}

/// The queue to a peer's task.
struct Peer {
    context: Bytes,
    queue: mpsc::Sender<Bytes>,
}

/// Runs until the log is closed.
pub(super) async fn run(manager: Arc<ManagerCore>, mut outgoing: UnboundedReceiver<Transmit>) {
    let mut peers: BTreeMap<Route, Peer> = BTreeMap::new();
    while let Some(transmit) = outgoing.recv().await {
        let Transmit {
            to,
            context,
            message,
            is_snapshot,
            ..
        } = transmit;

        // Snapshots have their own connection, so that they do not delay heartbeats.
        let route = Route {
            to,
            is_for_snapshots: is_snapshot,
        };

        // A changed context means a new address, so start a new sender. The old one exits when its queue is
        // dropped.
        if peers.get(&route).is_none_or(|peer| peer.context != context) {
            let Some(member) = MemberContext::from_bytes(&context) else {
                continue;
            };
            if peers.contains_key(&route) {
                manager.record_address(member.node, member.addr);
            }

            // Each new term brings another snapshot, and those must not pile up behind a slow one.
            let capacity = if is_snapshot { 1 } else { MAX_QUEUED_MESSAGES };
            let (queue, messages) = mpsc::channel(capacity);
            let sender = send_to_peer(Arc::clone(&manager), to, member, messages);
            manager.tasks.spawn("Raft sender", sender);
            peers.insert(route, Peer { context, queue });
        }

        // A full queue just drops the message. A closed one means that its sender has exited, so the next
        // message starts a new one.
        if let Some(peer) = peers.get(&route)
            && let Err(TrySendError::Closed(_)) = peer.queue.try_send(message)
        {
            peers.remove(&route);
        }
    }
}

/// Probes the leader's port after its connection has dropped. A refused connection means that the process has
/// exited, so Raft can start an election without waiting for the timeout.
pub(super) async fn check_process(manager: &ManagerCore, node: NodeId) {
    let Some(leader) = manager.leader().filter(|leader| leader.node == node) else {
        return;
    };
    let Some(id) = manager.status().leader else {
        return;
    };

    let addr = leader.addr;
    let target = manager.credentials().addresses.target(addr);
    for pause in CHECK_PAUSES {
        sleep(pause).await;
        match timeout(CHECK_TIMEOUT, target.connect()).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => {
                tracing::info!(%addr, "the leader's process has exited");
                manager.raft.report_ended(id);
                return;
            }
            Ok(Err(_)) | Err(_) => return,
        }
    }
}

/// Sends queued messages until the connection fails or the peer's address changes.
///
/// If the connection fails on the first message after an idle period, that message is returned for a retry:
/// the peer's host has probably rebooted, and we only found out by writing.
async fn send_all(
    connection: &mut Connection,
    long_messages: &Notify,
    first: Bytes,
    queue: &mut mpsc::Receiver<Bytes>,
) -> Option<Bytes> {
    let mut message = first;
    let mut was_idle = false;

    loop {
        if message.len() >= LONG_MESSAGE_LEN {
            long_messages.notify_one();
        }
        if let Err(error) = connection.send_bytes(message.clone()).await {
            tracing::debug!(%error, "cannot send a Raft message");
            return was_idle.then_some(message);
        }

        let sent = clock::instant();
        let next = tokio::select! {
                    next = queue.recv() => next?,
                    // The peer never writes on this connection, so a read completes only when it closes.
                    // Noticing that now avoids losing the next message.
                    _ = connection.recv_bytes(None) => {
                        let is_probably_lost = was_idle && sent.elapsed() < IDLE_TIME;
                        return is_probably_lost.then_some(message);
                    }
        };

        message = next;
        was_idle = sent.elapsed() >= IDLE_TIME;
    }
}

/// Suspends [`ACK_TIMEOUT`] from the start of a long message until Raft no longer sees one move.
async fn adjust_ack_timeout(
    manager: &ManagerCore,
    long_messages: &Notify,
    set_timeout: impl Fn(Option<Duration>),
) -> ! {
    loop {
        set_timeout(Some(ACK_TIMEOUT));
        long_messages.notified().await;
        set_timeout(None);

        let mut seen = manager.raft.stats().partial_messages;
        let mut moved_at = clock::instant();
        while moved_at.elapsed() < ACK_TIMEOUT * 2 {
            let next = timeout(ACK_TIMEOUT / 5, long_messages.notified()).await;
            let count = manager.raft.stats().partial_messages;
            if std::mem::replace(&mut seen, count) != count || next.is_ok() {
                moved_at = clock::instant();
            }
        }
    }
}

/// Connects and reconnects to one peer until its queue is dropped.
async fn send_to_peer(
    manager: Arc<ManagerCore>,
    peer: MemberId,
    member: MemberContext,
    mut queue: mpsc::Receiver<Bytes>,
) {
    let mut lost = None;
    loop {
        let first = match lost.take() {
            Some(message) => Some(message),
            None => queue.recv().await,
        };
        let Some(first) = first else { return };

        if let Some(mut connection) = manager.dial(&member, &Hello::Raft).await {
            let certificates = connection.peer_certificates();
            let set_timeout = connection.take_ack_timeout_setter();
            let long_messages = Notify::new();
            tokio::select! {
                message = send_all(&mut connection, &long_messages, first, &mut queue) => lost = message,
                never = adjust_ack_timeout(&manager, &long_messages, set_timeout) => match never {},
                () = manager.distrusts(&certificates, None) => {
                    tracing::info!(
                        node = %member.node,
                        "closed a connection: the manager has no certificate from the new CA"
                    );
                }
            }
        }

        // Reconnect immediately. Connections between followers carry only election traffic, so a lost message
        // would delay an election.
        if lost.is_some() {
            continue;
        }

        // The queued messages would be stale after the backoff, and Raft retransmits whatever still matters.
        manager.raft.report_unreachable(peer);
        while queue.try_recv().is_ok() {}
        sleep(RETRY_INTERVAL).await;
    }
}
