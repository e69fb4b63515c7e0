//! The leader's side of a session: receives the worker's reports, and sends what
//! [`Leader`](swarm_state::leader::Leader) decides.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use overlay_raft::Role;
use swarm_diagnosis::{
    findings::status_message::MAX_MESSAGE_LEN, untrusted_text::printable, wording::wording,
};
use swarm_io::{Pacer, Publisher, Subscriber, is_new_failure};
use swarm_state::{
    HistoryPosition, NodeId, NodeStatusUpdate, Operation, RequestError, RequestErrorKind,
    leader::{
        Admission, AssignmentUpdate, CHANGE_DEBOUNCE, Claim, Input, SessionId, SessionOutput,
    },
    object::HostNetworks,
    spec::NodeState,
    worker::{HEARTBEAT_INTERVAL, MAX_ROUND_TRIP, batch_interval, session_timeout},
};
use tokio::{
    sync::mpsc,
    time::{sleep, sleep_until, timeout},
};

use super::{catalog_feed, raft_member::ManagerCore, store_feed::StoreFeed, worker_requests};
use crate::{
    clock,
    rpc::{
        Connection, FrameError, FrameReader, FrameWriter,
        logs::{LogClient, LogInbox, LogOutbox},
        session::{
            LeaderMessage, REGISTRATION_LIMIT, Request, WorkerMessage, worker_message_limit,
        },
    },
    untrusted_text::{clean_description, clean_task_status},
};

/// Rate limit for a node's route and finding reports, which are written to the Raft log. Well-behaved workers
/// report less often.
const MIN_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a session that is over may take to tell its worker why.
const END_GRACE: Duration = Duration::from_secs(5);

/// Why a session has ended.
#[derive(Debug, thiserror::Error)]
enum SessionEnd {
    #[error("cannot receive: {0}")]
    Receive(#[source] FrameError),
    #[error("cannot send: {0}")]
    Send(#[from] FrameError),
    /// The worker repeats all its reports in the next session.
    #[error("cannot store the node's report: {}", .0.message)]
    Store(RequestError),
    #[error("this manager is no longer the leader")]
    NotLeader,
    #[error("the node was removed")]
    Removed,
    #[error("the node has opened another session, or was declared down")]
    Superseded,
    #[error("this manager is stopping")]
    Stopping,
}

impl SessionEnd {
    fn log(&self, manager: &ManagerCore, node: NodeId) {
        // Connections break whenever a node restarts, but these reasons are likely to recur.
        let needs_attention = matches!(
            self,
            Self::Store(_)
                | Self::Receive(
                    FrameError::TooLong { .. } | FrameError::TooSlow | FrameError::Malformed(_)
                )
                | Self::Send(FrameError::Malformed(_))
        );
        if needs_attention && !is_new_failure(node, self) {
            return;
        }

        // A worker can open sessions as often as it likes, and give each a different reason to fail.
        if !manager.throttle.may_log(node) {
            return;
        }

        if needs_attention {
            tracing::warn!(%node, reason = %self, "session ended");
        } else {
            tracing::info!(%node, reason = %self, "session ended");
        }
    }
}

/// Serves one session until the connection is lost or this manager loses the leadership.
pub(super) async fn serve(manager: Arc<ManagerCore>, mut connection: Connection, node: NodeId) {
    if !manager.is_leader() {
        let _ = connection.send(&redirect(&manager)).await;
        return;
    }

    let nodes = manager.read(|state| state.nodes().len());
    connection.set_limit(REGISTRATION_LIMIT);
    let first = match connection
        .recv(session_timeout(nodes, MAX_ROUND_TRIP))
        .await
    {
        Ok(first) => first,
        Err(error) => return SessionEnd::Receive(error).log(&manager, node),
    };
    let WorkerMessage::Register {
        mut description,
        addr,
        data_path_addr,
        moved,
        routes,
        seen,
    } = first
    else {
        if is_new_failure(manager.node, node) {
            tracing::warn!(%node, "a session did not begin with a registration");
        }
        return;
    };

    if let Some(seen) = seen
        && !confirm_history(&manager, &mut connection, seen).await
    {
        return;
    }

    let is_direct = connection.peer().is_some_and(|peer| peer.node_id == node);
    let source = is_direct.then(|| connection.remote_addr().ip().to_canonical());
    let checked = clean_description(&mut description).and_then(|()| {
        let data_path_addr = data_path_addr.unwrap_or(addr);
        manager.read(|state| {
            state.check_claims(node, &description.hostname, addr, data_path_addr, source)
        })
    });
    if let Err(error) = checked {
        if is_new_failure(node, &error) && manager.throttle.may_log(node) {
            tracing::warn!(%node, error = %wording().message(&error), "cannot register the node");
        }
        return refuse(&mut connection, &LeaderMessage::Rejected(error)).await;
    }

    // A cloned host has the same certificate as the original, so the certificate alone does not prove that
    // this is the node.
    let session = match open(&manager, Claim { node, addr, moved }) {
        Ok(session) => session,
        Err(Admission::Duplicate { original }) => {
            manager.duplicates.record(node, addr);
            return refuse(&mut connection, &LeaderMessage::Duplicate { original }).await;
        }
        Err(Admission::Undecided | Admission::Admitted) => {
            return refuse(&mut connection, &LeaderMessage::Undecided).await;
        }
    };

    let register = Operation::RegisterNode {
        id: node,
        description,
        addr,
        data_path_addr,
    };
    run(&manager, connection, session, register, routes).await;

    manager.node_requests.close(session);
    report(&manager, Input::Closed(session));
}

/// Registers the node of an open session, and exchanges messages until the session ends.
async fn run(
    manager: &ManagerCore,
    mut connection: Connection,
    session: SessionId,
    register: Operation,
    routes: Option<HostNetworks>,
) {
    let node = session.node();
    let (logs, log_requests, log_batches) = LogClient::new();
    let messages = manager.node_requests.open(session, logs);

    let registered = tokio::select! {
        registered = manager.propose_for(node, register) => registered,
        error = keep_alive(&mut connection) => Err(RequestError::new(RequestErrorKind::Unavailable, error.to_string())),
    };
    if let Err(error) = registered {
        if is_new_failure(node, &error) && manager.throttle.may_log(node) {
            tracing::warn!(%node, error = %wording().message(&error), "cannot register the node");
        }
        return;
    }

    if manager.throttle.may_log(node) {
        let addr = manager.read(|state| state.node(node)?.status.addr);
        tracing::info!(%node, addr = addr.map(tracing::field::display), "session started");
    }

    // Store the routes before sending an assignment, because the node's subnets must not overlap them.
    if let Some(routes) = routes {
        report_routes(manager, node, routes).await;
    }

    // A worker is not trusted with unbounded messages, but its reports grow with the swarm.
    connection.set_limit(manager.read(|state| worker_message_limit(state.nodes().len())));

    let (reader, writer) = connection.split();
    let (requests, inbox) = mpsc::channel(1);
    let (responses, outbox) = mpsc::channel(1);
    let feed = StoreFeed::default();
    let catalog = Publisher::new(None);
    let subscriptions = catalog.subscribe();
    let end = tokio::select! {
        Err(end) = read_loop(manager, reader, session, requests, log_batches, &feed, &catalog) => end,
        Err(end) = write_loop(manager, writer, session, messages, outbox, log_requests, &feed) => end,
        Some(never) = feed.serve(manager, node, responses.clone()) => match never {},
        Some(never) = catalog_feed::serve(manager, node, subscriptions, responses.clone()) => match never {},
        () = answer_loop(manager, node, &feed, inbox, responses) => SessionEnd::Stopping,
        end = overdue_end(manager, session) => end,
    };
    end.log(manager, node);
}

/// Returns a while after [`write_loop`] should have ended the session. That loop notices nothing during a write,
/// which a worker that reads slowly can prolong at will.
async fn overdue_end(manager: &ManagerCore, session: SessionId) -> SessionEnd {
    let mut end = None;
    loop {
        // This polls, because waking every session for each entry of the log would cost more.
        sleep(END_GRACE).await;
        if let Some(end) = end {
            return end;
        }

        if !manager.is_leader() {
            end = Some(SessionEnd::NotLeader);
        } else if manager.read(|state| state.node(session.node()).is_none()) {
            end = Some(SessionEnd::Removed);
        } else if manager.decide(|leader| leader.next_heartbeat(session).is_none()) {
            end = Some(SessionEnd::Superseded);
        }
    }
}

/// Returns whether we have all that the node has seen. Otherwise an assignment would roll it back.
async fn confirm_history(
    manager: &ManagerCore,
    connection: &mut Connection,
    seen: HistoryPosition,
) -> bool {
    let has_passed = || manager.read(|state| state.has_passed(seen));

    // A new leader may not have applied its predecessor's last entries yet.
    if !has_passed() && manager.read_barrier().await.is_err() {
        return false; // the worker tries again
    }
    if has_passed() {
        return true;
    }

    refuse(connection, &LeaderMessage::MissingHistory).await;
    false
}

/// Sends the reason, and lets the worker close the connection. If we closed it with its first reports unread,
/// the reset could overtake that reason.
async fn refuse(connection: &mut Connection, reason: &LeaderMessage) {
    if connection.send(reason).await.is_ok() {
        let closed = async { while connection.recv_bytes(None).await.is_ok() {} };
        let _ = timeout(MAX_ROUND_TRIP, closed).await;
    }
}

/// Admits the host and opens its session under one lock, so that a competing claim cannot slip in between.
fn open(manager: &ManagerCore, claim: Claim) -> Result<SessionId, Admission> {
    let now = clock::instant();
    manager.read(|state| {
        manager.decide(|leader| match leader.admit(now, claim, state) {
            Admission::Admitted => Ok(leader.open_session(now, claim.node)),
            refusal @ (Admission::Undecided | Admission::Duplicate { .. }) => Err(refusal),
        })
    })
}

/// Sends heartbeats until the connection fails. On slow disks, committing the registration can take longer
/// than the worker's session timeout.
async fn keep_alive(connection: &mut Connection) -> FrameError {
    loop {
        sleep(HEARTBEAT_INTERVAL).await;
        if let Err(error) = connection.send(&LeaderMessage::Heartbeat).await {
            return error;
        }
    }
}

fn redirect(manager: &ManagerCore) -> LeaderMessage {
    let leader = manager.leader().map(|leader| leader.addr);
    LeaderMessage::Redirect { leader }
}

async fn read_loop(
    manager: &ManagerCore,
    mut reader: FrameReader,
    session: SessionId,
    requests: mpsc::Sender<Request>,
    logs: LogInbox,
    feed: &StoreFeed,
    catalog: &Publisher<Option<u64>>,
) -> Result<!, SessionEnd> {
    let node = session.node();
    let progress = manager.node_requests.progress(node);
    let mut last_route_report = clock::instant();
    let mut last_finding_report = last_route_report;

    loop {
        let timeout =
            manager.read(|state| manager.decide(|leader| leader.session_timeout(node, state)));
        let received = reader.recv_with_progress(Some(timeout), || {
            progress.note();
            report(manager, Input::Message(session));
        });
        let message = received.await.map_err(SessionEnd::Receive)?;

        report(manager, Input::Message(session));
        match message {
            WorkerMessage::Heartbeat | WorkerMessage::Register { .. } => {}
            WorkerMessage::Routes(routes) => {
                limit_rate(&mut last_route_report).await;
                report_routes(manager, node, routes).await;
            }
            WorkerMessage::Findings(text) => {
                limit_rate(&mut last_finding_report).await;
                report_findings(manager, node, &text)
                    .await
                    .map_err(SessionEnd::Store)?;
            }
            WorkerMessage::Released { release_seq } => {
                let released = Input::Released {
                    session,
                    release_seq,
                };
                report(manager, released);
            }
            WorkerMessage::Restarting => report(manager, Input::Restarting(session)),
            WorkerMessage::Statuses(mut updates) => {
                report(manager, Input::TasksReported(session));
                for update in &mut updates {
                    clean_task_status(&mut update.status);
                }

                let update = Operation::UpdateTaskStatuses { node, updates };
                manager
                    .propose_for(node, update)
                    .await
                    .map_err(SessionEnd::Store)?;
            }
            WorkerMessage::Request(request) => {
                let _ = requests.send(request).await;
            }
            WorkerMessage::Answer { request, answer } => {
                manager.node_requests.deliver_answer(node, request, answer);
            }
            WorkerMessage::FollowStore { known } => feed.request(known),
            WorkerMessage::Logs(batch) => logs.deliver(batch),
            WorkerMessage::FollowCatalog { subscription } => {
                catalog.set(subscription);
            }
        }
    }
}

/// Runs concurrently with [`read_loop`], which would otherwise deadlock on a request such as `Diagnose` that
/// waits for an answer from the same node.
async fn answer_loop(
    manager: &ManagerCore,
    node: NodeId,
    feed: &StoreFeed,
    mut requests: mpsc::Receiver<Request>,
    responses: mpsc::Sender<LeaderMessage>,
) {
    let mut status = manager.watch_raft();
    let mut awaits_change = false;
    loop {
        let request = tokio::select! {
            request = requests.recv() => request,
            Ok(()) = status.try_changed(), if awaits_change => {
                awaits_change = false;
                let _ = responses.send(LeaderMessage::StateChanged).await;
                continue;
            }
        };
        let Some(request) = request else { return };

        if matches!(request, Request::FindDeletedTasks(_)) && !awaits_change {
            status.mark_unchanged();
            awaits_change = true;
        }
        let response = worker_requests::answer(manager, node, feed, request).await;
        let _ = responses.send(LeaderMessage::Response(response)).await;
    }
}

fn report(manager: &ManagerCore, input: Input) {
    manager.decide(|leader| leader.handle_input(clock::instant(), input));
}

async fn limit_rate(last_report: &mut Instant) {
    sleep_until((*last_report + MIN_REPORT_INTERVAL).into()).await;
    *last_report = clock::instant();
}

/// Stores the findings as the status message of a ready node.
async fn report_findings(
    manager: &ManagerCore,
    node: NodeId,
    text: &str,
) -> Result<(), RequestError> {
    // This operation also sets the node's state, so it must not be used for a node that is not ready.
    let state = manager.read(|state| Some(state.node(node)?.status.state));
    if state != Some(NodeState::Ready) {
        return Ok(());
    }

    let message = printable(text, MAX_MESSAGE_LEN);
    let nodes = vec![NodeStatusUpdate {
        id: node,
        state: NodeState::Ready,
        message,
        has_left: false,
    }];
    manager
        .propose_for(node, Operation::SetNodeStatus { nodes })
        .await?;
    Ok(())
}

/// Stores the networks that the node's host already has routes to. A rejected report does not end the session.
async fn report_routes(manager: &ManagerCore, node: NodeId, networks: HostNetworks) {
    // `State::apply` would reject this too, but only after it had been written to the log.
    if networks.max_list_len() > HostNetworks::MAX_LEN {
        if manager.throttle.may_log(node) {
            tracing::warn!(
                %node,
                routes = networks.max_list_len(),
                max = HostNetworks::MAX_LEN,
                "ignoring the node's routes: too many"
            );
        }
        return;
    }

    if manager.read(|state| state.host_networks(node) == Some(&networks)) {
        return;
    }

    let report = Operation::ReportRoutes { node, networks };
    if let Err(error) = manager.propose_for(node, report).await
        && manager.throttle.may_log(node)
    {
        tracing::warn!(%node, error = %wording().message(&error), "ignoring the node's routes");
    }
}

async fn write_loop(
    manager: &ManagerCore,
    mut writer: FrameWriter,
    session: SessionId,
    mut messages: mpsc::Receiver<LeaderMessage>,
    mut responses: mpsc::Receiver<LeaderMessage>,
    mut logs: LogOutbox,
    feed: &StoreFeed,
) -> Result<!, SessionEnd> {
    let time = manager.time();
    writer.send(&LeaderMessage::Registered { time }).await?;

    let mut status = manager.watch_raft();
    let mut pacer = Pacer::default();
    let mut refusal = None;
    loop {
        if status.latest().role != Role::Leader {
            writer.send(&redirect(manager)).await?;
            return Err(SessionEnd::NotLeader);
        }

        let now = clock::instant();
        let output =
            manager.read(|state| manager.decide(|leader| leader.poll_session(now, session, state)));
        match output {
            SessionOutput::Send {
                assignment,
                heartbeat,
            } => {
                if let Some(update) = assignment {
                    queue_position(manager, &mut writer)?;
                    send_assignment(manager, &mut writer, update).await?;
                }
                if let Some(refusal) = refusal.take() {
                    writer.queue(&refusal)?;
                }
                if heartbeat {
                    writer.queue(&feed.heartbeat())?;
                }
                writer.flush().await?;
            }
            SessionOutput::Removed => {
                writer.send(&LeaderMessage::Removed).await?;
                return Err(SessionEnd::Removed);
            }
            SessionOutput::Close => return Err(SessionEnd::Superseded),
        }

        // Sleep until the log changes or a heartbeat is due, passing on other messages in the meantime.
        let Some(next) = manager.decide(|leader| leader.next_heartbeat(session)) else {
            return Err(SessionEnd::Superseded);
        };
        let interval = manager.read(|state| batch_interval(state.nodes().len()));
        tokio::select! {
            is_running = changed(&mut status, &mut pacer, interval) => if !is_running {
                return Err(SessionEnd::Stopping);
            },
            () = sleep_until(next.into()) => {}
            Some(message) = messages.recv() => writer.send(&message).await?,
            Some(request) = logs.next() => writer.send(&LeaderMessage::Logs(request)).await?,
            Some(response) = responses.recv() => {
                if matches!(&response, LeaderMessage::Store(page) if page.is_last) {
                    queue_position(manager, &mut writer)?;
                }

                if matches!(response, LeaderMessage::Response(Err(_))) {
                    // This follows the assignment. A worker that is told that no overlay network has some name can
                    // then rely on knowing the networks of other kinds.
                    refusal = Some(response);
                } else if response.is_short() {
                    // A request usually changes the assignment too, and then both go out in one packet.
                    writer.queue(&response)?;
                } else {
                    writer.send_large(response).await?;
                }
            }
        }
    }
}

fn queue_position(manager: &ManagerCore, writer: &mut FrameWriter) -> Result<(), FrameError> {
    let position = manager.read(|state| state.position());
    writer.queue(&LeaderMessage::Position(position))
}

async fn send_assignment(
    manager: &ManagerCore,
    writer: &mut FrameWriter,
    update: AssignmentUpdate,
) -> Result<(), SessionEnd> {
    let message = match update {
        AssignmentUpdate::Complete(assignment) => LeaderMessage::Assignment(assignment),
        AssignmentUpdate::Changes(changes) => LeaderMessage::AssignmentChanges(changes),
    };

    let send = async {
        if message.is_short() {
            writer.send(&message).await
        } else {
            writer.send_large(message).await
        }
    };

    // An assignment includes secrets and configs, so sending it can take a while. Abort if we lose the
    // leadership, so that the worker reaches the new leader before it is declared down.
    let mut status = manager.watch_raft();
    tokio::select! {
        sent = send => Ok(sent?),
        _ = status.try_wait_until(|status| status.role != Role::Leader) => Err(SessionEnd::NotLeader),
    }
}

/// Waits for the log to change. Returns false when the manager stops.
async fn changed(
    status: &mut Subscriber<overlay_raft::Status>,
    pacer: &mut Pacer,
    interval: Duration,
) -> bool {
    let is_running = status.try_changed().await.is_ok();

    // Debounce, so that a burst of changes goes out as one assignment.
    sleep(CHANGE_DEBOUNCE).await;
    pacer.wait(interval).await;
    is_running
}
