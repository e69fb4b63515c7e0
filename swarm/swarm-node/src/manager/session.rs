//! The leader's side of a worker's session: receives the node's reports, and sends what
//! [`Leader`](swarm_state::leader::Leader) decides.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use ipnet::IpNet;
use overlay_raft::Role;
use swarm_state::{
    NodeId, NodeStatusUpdate, Operation, RequestError, State,
    leader::{
        AssignmentUpdate, CHANGE_DEBOUNCE, Input, SESSION_READ_TIMEOUT, SessionId, SessionOutput,
    },
    spec::NodeState,
};
use tokio::{
    sync::{mpsc, watch},
    time::{sleep, sleep_until},
};

use super::{log_requests::LogChunk, raft_member::Manager};
use crate::{
    clock,
    rpc::{
        Connection, FrameReader, FrameWriter,
        session::{LeaderMessage, MAX_FAILURES_LEN, MAX_REPORTED_ROUTES, WorkerMessage},
    },
};

/// Minimum interval between two reports of a node's routes, or of its failures. Workers send them
/// less often.
const MIN_REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Serves one session until the connection is lost or another manager leads.
pub(super) async fn serve(manager: Arc<Manager>, mut connection: Connection, node: NodeId) {
    if !manager.is_leader() {
        let leader = manager.leader().map(|leader| leader.addr);
        let _ = connection.send(&LeaderMessage::Redirect { leader }).await;
        return;
    }
    let Ok(WorkerMessage::Register {
        description,
        addr,
        data_path_addr,
        routes,
    }) = connection.recv(SESSION_READ_TIMEOUT).await
    else {
        return;
    };
    if is_unknown(&manager, node) {
        // A new leader may still have to apply the entry with which the node has joined.
        if manager.read_barrier().await.is_err() {
            return; // the worker tries again
        }
        if is_unknown(&manager, node) {
            let _ = connection.send(&LeaderMessage::Removed).await;
            return;
        }
    }
    let session = manager.decide(|leader| leader.open_session(clock::instant(), node));
    let messages = manager.log_requests.open(session);
    let register = Operation::RegisterNode {
        id: node,
        description,
        addr,
        data_path_addr,
    };
    match manager.propose(register).await {
        Ok(_) => {
            tracing::info!(%node, %addr, "session started");
            if let Some(routes) = routes {
                report_routes(&manager, node, routes).await; // before the node gets networks
            }
            let (reader, writer) = connection.split();
            tokio::select! {
                () = read_loop(&manager, reader, session) => {}
                () = write_loop(&manager, writer, session, messages) => {}
            }
            tracing::info!(%node, "session ended");
        }
        Err(rejection) => {
            tracing::warn!(%node, error = %rejection.message, "cannot register the node")
        }
    }
    manager.log_requests.close(session);
    manager.decide(|leader| leader.handle_input(clock::instant(), Input::Closed(session)));
}

fn is_unknown(manager: &Manager, node: NodeId) -> bool {
    manager.read(|state| state.was_removed(node) || state.node(node).is_none())
}

async fn read_loop(manager: &Manager, mut reader: FrameReader, session: SessionId) {
    let node = session.node();
    let [mut last_route_report, mut last_failure_report] = [clock::instant(); 2];
    while let Ok(message) = reader.recv::<WorkerMessage>(SESSION_READ_TIMEOUT).await {
        report(manager, Input::Message(session));
        match message {
            WorkerMessage::Heartbeat | WorkerMessage::Register { .. } => {}
            WorkerMessage::Routes(routes) => {
                limit_rate(&mut last_route_report).await;
                report_routes(manager, node, routes).await;
            }
            WorkerMessage::Failures(text) => {
                limit_rate(&mut last_failure_report).await;
                if let Err(rejection) = report_failures(manager, node, &text).await {
                    tracing::warn!(%node, error = %rejection.message, "cannot store the node's failures");
                    return; // the worker reports them again in the next session
                }
            }
            WorkerMessage::Released { release_seq } => {
                report(
                    manager,
                    Input::Released {
                        session,
                        release_seq,
                    },
                );
            }
            WorkerMessage::Restarting => report(manager, Input::Restarting(session)),
            WorkerMessage::Statuses(updates) => {
                // After a failure the session ends, and the worker reports all states in the next
                // one.
                if let Err(rejection) = manager
                    .propose(Operation::UpdateTaskStatuses { node, updates })
                    .await
                {
                    tracing::warn!(%node, error = %rejection.message, "cannot store task states");
                    return;
                }
            }
            WorkerMessage::Logs {
                request,
                lines,
                done,
            } => {
                manager
                    .log_requests
                    .deliver(node, request, LogChunk { lines, done });
            }
        }
    }
}

fn report(manager: &Manager, input: Input) {
    manager.decide(|leader| leader.handle_input(clock::instant(), input));
}

async fn limit_rate(last_report: &mut Instant) {
    sleep_until((*last_report + MIN_REPORT_INTERVAL).into()).await;
    *last_report = clock::instant();
}

/// Stores the failures as the status message of a ready node.
async fn report_failures(manager: &Manager, node: NodeId, text: &str) -> Result<(), RequestError> {
    let message = text
        .chars()
        .filter(|c| !c.is_control())
        .take(MAX_FAILURES_LEN)
        .collect();
    let nodes = vec![NodeStatusUpdate {
        id: node,
        state: NodeState::Ready,
        message,
    }];
    if manager.read(|state| {
        state
            .node(node)
            .is_some_and(|node| node.status.state == NodeState::Ready)
    }) {
        manager.propose(Operation::SetNodeStatus { nodes }).await?;
    }
    Ok(())
}

/// Stores the networks that a node's host reaches by itself. The node stays usable if they are
/// rejected.
async fn report_routes(manager: &Manager, node: NodeId, nets: Vec<IpNet>) {
    if nets.len() > MAX_REPORTED_ROUTES {
        tracing::warn!(%node, routes = nets.len(), max = MAX_REPORTED_ROUTES, "ignoring the node's routes: too many");
        return;
    }
    if manager.read(|state| state.reported_routes(node) != nets)
        && let Err(rejection) = manager
            .propose(Operation::ReportRoutes { node, nets })
            .await
    {
        tracing::warn!(%node, error = %rejection.message, "ignoring the node's routes");
    }
}

async fn write_loop(
    manager: &Manager,
    mut writer: FrameWriter,
    session: SessionId,
    mut messages: mpsc::UnboundedReceiver<LeaderMessage>,
) {
    let time = manager.read(State::now).max(clock::now());
    if writer
        .send(&LeaderMessage::Registered { time })
        .await
        .is_err()
    {
        return;
    }
    let mut status = manager.raft.status();
    loop {
        if status.borrow_and_update().role != Role::Leader {
            let leader = manager.leader().map(|leader| leader.addr);
            let _ = writer.send(&LeaderMessage::Redirect { leader }).await;
            return;
        }
        let now = clock::instant();
        let output =
            manager.read(|state| manager.decide(|leader| leader.poll_session(now, session, state)));
        let (update, heartbeat) = match output {
            SessionOutput::Send {
                assignment,
                heartbeat,
            } => (assignment, heartbeat),
            SessionOutput::Removed => {
                let _ = writer.send(&LeaderMessage::Removed).await;
                return;
            }
            SessionOutput::Close => return,
        };
        let assignment = update.map(|update| match update {
            AssignmentUpdate::Complete(assignment) => LeaderMessage::Assignment(assignment),
            AssignmentUpdate::Changes(changes) => LeaderMessage::AssignmentChanges(changes),
        });
        let abandoned = if heartbeat {
            manager.log_requests.take_abandoned(session.node())
        } else {
            Vec::new()
        };
        let abandoned = abandoned
            .into_iter()
            .map(|request| LeaderMessage::StopLogs { request });
        let heartbeat = heartbeat.then_some(LeaderMessage::Heartbeat);
        for message in assignment.into_iter().chain(abandoned).chain(heartbeat) {
            if writer.send(&message).await.is_err() {
                return;
            }
        }
        let Some(next) = manager.decide(|leader| leader.next_heartbeat(session)) else {
            return;
        };
        tokio::select! {
            changed = changed(&mut status) => if !changed { return },
            () = sleep_until(next.into()) => {}
            Some(message) = messages.recv() => if writer.send(&message).await.is_err() {
                return;
            }
        }
    }
}

/// Waits for a change of the log; false when the manager stops.
async fn changed(status: &mut watch::Receiver<overlay_raft::Status>) -> bool {
    let changed = status.changed().await.is_ok();
    sleep(CHANGE_DEBOUNCE).await;
    changed
}
