//! Drives [`WorkerSession`], the state machine for a worker's session with the leader.

pub(super) mod clock_check;
mod failures;
mod logs;
pub(super) mod managers;
mod questions;
mod returning;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use swarm_diagnosis::{
    Diagnostics,
    findings::{Finding, leader_contact::SessionFailure, status_message::StatusMessage},
    trace::runner::watch::Watches,
    wording::wording,
};
use swarm_io::{Lock, LockGuard, Spawner, Subscriber, blocking, is_new_failure, tick};
use swarm_state::{
    Assignment, RequestError, Timestamp,
    returning::RunningWorkloads,
    spec::NodeDescription,
    worker::{self, Report, WorkerInput, WorkerSession},
};
use tokio::{
    sync::mpsc,
    time::{sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

use self::managers::ManagerAccess;
use super::{
    attachments::Attachments,
    cluster::{ClusterWatch, SessionPublishers},
    leader_requests::LeaderRequests,
    network::{NodeNetwork, host_routes},
    reports::ReportSenders,
    store_copy::StoreCopy,
};
use crate::{
    clock,
    gossip::members,
    rpc::{
        Connection, DialError, FrameError, FrameReader, FrameWriter,
        logs::LogRequest,
        messages::{Denial, Hello},
        questions::Question,
        session::{LeaderMessage, Response, StorePage, WorkerMessage},
    },
};

/// Pause after a refusal that only an operator can lift. Each attempt may cost a Raft entry.
const REFUSAL_PAUSE: Duration = Duration::from_secs(3);

/// The state that the worker keeps across successive sessions.
pub(super) struct Session {
    pub(super) cluster: ClusterWatch,
    pub(super) publishers: SessionPublishers,
    pub(super) managers: Arc<ManagerAccess>,
    pub(super) leader: LeaderRequests,
    pub(super) network: Arc<NodeNetwork>,
    pub(super) reports: Arc<ReportSenders>,
    pub(super) store: Arc<StoreCopy>,
    pub(super) diagnostics: Arc<Diagnostics>,
    pub(super) watches: Arc<Watches>,
    pub(super) attachments: Arc<Attachments>,
    pub(super) spawner: Spawner,
    pub(super) machine: Lock<WorkerSession>,
    /// Whether the node has never saved an assignment, and so has no networks in the kernel.
    pub(super) is_new_node: bool,
}

/// The queues of the tasks that run once the leader has registered the node.
struct Inboxes {
    responses: mpsc::Receiver<Result<Response, RequestError>>,
    pages: mpsc::Receiver<StorePage>,
}

/// The state machine of a worker that has just started.
pub(super) fn machine(cluster: &ClusterWatch, managers: &ManagerAccess) -> Lock<WorkerSession> {
    let assignment = cluster.assignment();
    Lock::new(WorkerSession::new(
        clock::instant(),
        managers.addresses(),
        assignment.as_deref(),
    ))
}

/// Reports the node's findings whenever they change. The leader forgets them at the start of a
/// session.
async fn send_findings(
    mut findings: Subscriber<Vec<Finding>>,
    messages: mpsc::Sender<WorkerMessage>,
) {
    let mut status = StatusMessage::default();
    loop {
        // The findings are published in every round, changed or not.
        findings.changed().await;

        let text = status.update(clock::instant(), &findings.get());
        if let Some(text) = text {
            let _ = messages.send(WorkerMessage::Findings(text)).await;
        }
    }
}

pub(crate) fn manager_addresses(assignment: &Assignment) -> Vec<SocketAddr> {
    assignment.managers.iter().map(|(_, addr)| *addr).collect()
}

impl Session {
    /// Maintains a session with the leader, reconnecting until the node is removed or the worker stops.
    pub(super) async fn keep_up(self) {
        loop {
            if let Some(agent) = self.cluster.gossip() {
                self.machine()
                    .set_members(clock::instant(), members(&agent));
            }

            while let Some(manager) = self.managers.next_suggestion() {
                self.machine().suggest(manager);
            }

            self.update_round_trips();
            let manager = self.machine().poll_dial(clock::instant());
            let Some(manager) = manager else {
                let Some(next) = self.machine().poll_timeout() else {
                    return;
                };
                sleep_until(next.into()).await;
                continue;
            };

            // The node's description is only sent at registration, so a new CA or engine requires a new session.
            let authority_changed = self.managers.authority_changed(); // before the certificate is used
            let engine_changed = self.network.config.node.engine_changed();
            let mut shutdown = self.reports.watch_shutdown();
            let end = tokio::select! {
                end = self.connect(manager) => end,
                () = self.manager_lost() => WorkerInput::Closed,
                () = authority_changed => WorkerInput::DescriptionChanged,
                () = engine_changed => WorkerInput::DescriptionChanged,
                () = shutdown.changed() => WorkerInput::DescriptionChanged,
            };

            self.machine().handle_input(clock::instant(), end);
            if end == WorkerInput::Closed {
                self.publishers.failed.notify();
            } else if end == WorkerInput::Removed {
                tracing::info!("this node was removed from the swarm");
                self.managers.note_removal();
            }
        }
    }

    fn machine(&self) -> LockGuard<'_, WorkerSession> {
        self.machine.lock()
    }

    fn update_round_trips(&self) {
        if let Some(assignment) = self.cluster.assignment() {
            let round_trips = self.cluster.absent.get().slow_addresses(&assignment);
            self.machine().set_round_trips(round_trips);
        }
    }

    /// Returns when gossip reports that the manager has failed or changed its address.
    async fn manager_lost(&self) {
        let agent = self.cluster.wait_for_gossip().await;
        let mut changed = agent.changed();
        let mut absent = self.cluster.absent.subscribe();
        let mut known = Arc::default();

        loop {
            // Most notifications are about records and leave the member list untouched.
            if !Arc::ptr_eq(&agent.members(), &known) {
                known = agent.members();
                self.machine()
                    .set_members(clock::instant(), members(&agent));
            }
            if self.machine().manager().is_none() {
                return;
            }

            tokio::select! {
                () = absent.changed() => self.update_round_trips(),
                result = changed.changed() => if result.is_err() { return },
            }
        }
    }

    async fn connect(&self, manager: SocketAddr) -> WorkerInput {
        if let Err(end) = self.ask_to_return(manager).await {
            return end;
        }

        tracing::debug!(%manager, "opening a session");
        let hello = if self.machine().is_relayed() {
            Hello::RelayedSession
        } else {
            Hello::Session
        };
        match self.dial(manager, &hello).await {
            Ok(connection) => self.run(connection).await,
            Err(end) => end,
        }
    }

    /// Does nothing unless the node comes from another epoch or history.
    async fn ask_to_return(&self, manager: SocketAddr) -> Result<(), WorkerInput> {
        let history = &self.managers.history;
        let epoch = self.managers.credentials().epochs.own();
        let saved = self.cluster.assignment();
        if !history.has_diverged() && saved.as_ref().is_none_or(|saved| saved.epoch == epoch) {
            return Ok(());
        }

        let connection = self.dial(manager, &Hello::Return).await?;
        let attachments = self.attachments.running();
        let running =
            saved.map(|saved| RunningWorkloads::new(&saved, &self.reports.statuses(), attachments));
        if let Err(failure) = returning::ask(connection, history, running.unwrap_or_default()).await
        {
            return Err(self.give_up(manager, failure).await);
        }
        Ok(())
    }

    async fn give_up(&self, manager: SocketAddr, failure: SessionFailure) -> WorkerInput {
        let needs_operator = matches!(
            failure,
            SessionFailure::UnknownNode | SessionFailure::Held(_) | SessionFailure::Rejected(_)
        );
        self.record_failure(manager, failure);

        if needs_operator {
            tick(REFUSAL_PAUSE).await;
        }
        WorkerInput::Closed
    }

    fn record_failure(&self, manager: SocketAddr, failure: SessionFailure) {
        // We also dial workers in case they have been promoted, so failing to reach one is expected and not
        // worth reporting.
        let managers = &self.managers;
        let is_guess = matches!(failure, SessionFailure::Unreachable(_))
            && !managers.addresses().contains(&manager);
        if !is_guess || managers.contact.has_session() {
            managers.contact.session_failed(manager, failure);
        }
    }

    async fn dial(&self, addr: SocketAddr, hello: &Hello) -> Result<Connection, WorkerInput> {
        let limit = self.machine().dial_timeout(clock::instant());
        let after = limit.unwrap_or(Duration::MAX);
        let dialed = timeout(after, self.managers.credentials().dial(addr, hello))
            .await
            .unwrap_or(Err(DialError::Timeout { addr, after }));

        // A completed handshake shows that this is a manager, even if we only dialled it on a guess.
        if matches!(
            dialed,
            Ok(_) | Err(DialError::Unanswered { .. } | DialError::OutOfDate { .. })
        ) {
            self.managers.add_address(addr);
        }

        match dialed {
            Ok(connection) => Ok(connection),
            Err(DialError::Denied {
                denial: Denial::Removed,
                ..
            }) => Err(WorkerInput::Removed),
            Err(error) => {
                tracing::debug!(%error, "cannot connect to a manager");
                Err(self.give_up(addr, (&error).into()).await)
            }
        }
    }

    async fn run(&self, connection: Connection) -> WorkerInput {
        // The leader must know the routes before it assigns networks.
        host_routes::update(&self.network, &self.reports).await;
        self.machine()
            .handle_input(clock::instant(), WorkerInput::Connected);

        let manager = connection.remote_addr();
        let (reader, writer) = connection.split();
        let (messages, outbox) = mpsc::channel(64);
        tokio::select! {
            end = self.read_loop(manager, reader, messages) => end,
            written = self.write_loop(writer, outbox) => {
                if let Err(error) = written
                    && is_new_failure((self.network.config.addresses.control.local, manager), &error)
                {
                    tracing::info!(%error, "session with the leader ended: cannot send");
                }
                WorkerInput::Closed
            }
        }
    }

    async fn read_loop(
        &self,
        manager: SocketAddr,
        mut reader: FrameReader,
        messages: mpsc::Sender<WorkerMessage>,
    ) -> WorkerInput {
        let end = CancellationToken::new();
        let _ends_helpers = end.clone().drop_guard();

        // Logs are served from the beginning. Requests to the leader only start with `Registered`, which
        // takes the receivers out of `inboxes`.
        let logs = self.serve_logs(&end, messages.clone());
        let (response_queue, responses) = mpsc::channel(1);
        let (page_queue, pages) = mpsc::channel(1);
        let mut inboxes = Some(Inboxes { responses, pages });
        let mut has_assignment = false;

        loop {
            let message = match self.receive(&mut reader).await {
                Ok(message) => message,
                Err(error) => {
                    if has_assignment {
                        tracing::info!(%error, "session with the leader ended");
                    }
                    self.record_failure(manager, (&error).into());
                    return WorkerInput::Closed;
                }
            };

            match message {
                LeaderMessage::Assignment(assignment) => {
                    if !has_assignment {
                        tracing::info!("session with the leader started");
                        has_assignment = true;
                    }
                    self.set_assignment(*assignment).await;
                }
                LeaderMessage::AssignmentChanges(changes) => {
                    // A delta is only valid against an assignment from this session, never against a saved one.
                    let (true, Some(present)) = (has_assignment, self.cluster.assignment()) else {
                        return WorkerInput::Closed;
                    };

                    let mut assignment = Arc::unwrap_or_clone(present);
                    assignment.update(*changes);
                    self.set_assignment(assignment).await;
                }
                LeaderMessage::Registered { time } => {
                    if let Some(inboxes) = inboxes.take() {
                        self.start_senders(&end, &messages, inboxes);
                    }
                    self.handle_registration(time).await;
                }
                LeaderMessage::Response(response) => drop(response_queue.try_send(response)),
                LeaderMessage::Store(page) => drop(page_queue.send(page).await),
                LeaderMessage::Heartbeat => self.store.confirm(),
                LeaderMessage::StoreBehind => {}
                LeaderMessage::Catalog(update) => self.cluster.catalog.update(update),
                LeaderMessage::StateChanged => self.cluster.task_cleanup.notify_one(),
                LeaderMessage::Redirect { leader } => {
                    self.record_failure(manager, SessionFailure::NotLeader);
                    return WorkerInput::Redirected(leader);
                }
                LeaderMessage::Removed => return WorkerInput::Removed,
                LeaderMessage::Position(position) => {
                    self.managers.history.leader_has_reached(position);
                }
                LeaderMessage::MissingHistory => {
                    self.managers.history.note_divergence();
                    return WorkerInput::Undecided;
                }
                LeaderMessage::Rejected(error) => {
                    return self
                        .give_up(manager, SessionFailure::Rejected(wording().message(&error)))
                        .await;
                }
                LeaderMessage::Undecided => return WorkerInput::Undecided,
                LeaderMessage::Duplicate { original } => {
                    self.publishers.original.set(Some(original));
                    return WorkerInput::Closed;
                }
                LeaderMessage::Logs(request) => drop(logs.send(request).await),
                LeaderMessage::Question { request, question } => {
                    let answer = self.answer(request, question, messages.clone());
                    self.spawn_until(&end, "answer", answer);
                }
            }
        }
    }

    async fn receive(&self, reader: &mut FrameReader) -> Result<LeaderMessage, FrameError> {
        // Partial frames count as a sign of life too, because a large assignment can take long to arrive.
        let limit = self.machine().read_timeout();
        let received = reader.recv_with_progress(Some(limit), || {
            self.leader.progress.note();
            self.machine()
                .handle_input(clock::instant(), WorkerInput::Received);
        });
        let message = received.await?;

        // A redirect does not count as contact, because it comes from a manager that is not the leader.
        if !matches!(message, LeaderMessage::Redirect { .. }) {
            self.managers.credentials().epochs.note_leader_message();
            self.machine()
                .handle_input(clock::instant(), WorkerInput::Received);
        }
        Ok(message)
    }

    /// Starts the tasks that talk to the leader on their own initiative, until `end`.
    fn start_senders(
        &self,
        end: &CancellationToken,
        messages: &mpsc::Sender<WorkerMessage>,
        inboxes: Inboxes,
    ) {
        let requests = self
            .leader
            .clone()
            .serve(messages.clone(), inboxes.responses);
        self.spawn_until(end, "leader requests", requests);

        let catalog = Arc::clone(&self.cluster.catalog).follow(messages.clone());
        self.spawn_until(end, "catalog requests", catalog);

        let findings = send_findings(self.diagnostics.findings.subscribe(), messages.clone());
        self.spawn_until(end, "finding reports", findings);

        let updates = Arc::clone(&self.store).follow(messages.clone(), inboxes.pages);
        self.spawn_until(end, "store updates", updates);
    }

    /// Returns the queue for the leader's log requests, which are served until `end`.
    fn serve_logs(
        &self,
        end: &CancellationToken,
        messages: mpsc::Sender<WorkerMessage>,
    ) -> mpsc::Sender<LogRequest> {
        let (queue, requests) = mpsc::channel(1);
        let node = self.managers.credentials().identity.subject().node_id;
        let config = self.network.config.node.clone();

        self.spawn_until(end, "logs", logs::serve(config, node, requests, messages));
        queue
    }

    /// Spawns a background task that is cancelled when the session ends.
    fn spawn_until(
        &self,
        end: &CancellationToken,
        name: &'static str,
        helper: impl Future<Output: Send + 'static> + Send + 'static,
    ) {
        self.spawner
            .spawn(name, end.clone().run_until_cancelled_owned(helper));
    }

    fn answer(
        &self,
        request: u64,
        question: Question,
        messages: mpsc::Sender<WorkerMessage>,
    ) -> impl Future<Output = ()> + use<> {
        let answer = questions::answer(
            Arc::clone(&self.diagnostics),
            Arc::clone(&self.watches),
            self.cluster.clone(),
            Arc::clone(&self.network),
            question,
        );
        async move {
            let answer = answer.await;
            let _ = messages
                .send(WorkerMessage::Answer { request, answer })
                .await;
        }
    }

    /// Passes the cluster's `time` to the data plane and announces the new session.
    async fn handle_registration(&self, time: Timestamp) {
        let data_plane = Arc::clone(&self.network.data_plane);
        blocking(move || data_plane.set_cluster_time(clock::system_time(time))).await;

        self.managers.contact.session_started();
        self.publishers.started.notify();
    }

    async fn set_assignment(&self, assignment: Assignment) {
        tracing::debug!(
            tasks = assignment.tasks.len(),
            attachments = assignment.attachments.len(),
            nodes = assignment.nodes.len(),
            "received an assignment"
        );

        let assignment = Arc::new(assignment);
        self.managers.set_addresses(manager_addresses(&assignment));
        self.machine().set_assignment(&assignment);

        // Do everything in one blocking closure, so that a dropped session cannot leave it half done.
        let assignments = Arc::clone(&self.publishers.assignment);
        let is_new_node = self.is_new_node;
        self.network
            .change_workload(move |network| {
                // Update the data plane first, so that a task's networks exist by the time it starts.
                network.set_assignment(&assignment);
                let former = assignments.set(Some(assignment));

                // A new node has no kernel state to protect, so it need not wait for gossip.
                if former.is_none() && is_new_node {
                    network.enable();
                }
            })
            .await;

        if self.managers.history.note_assignment() {
            self.reports.note_new_history();
        }
    }

    async fn write_loop(
        &self,
        mut writer: FrameWriter,
        mut outbox: mpsc::Receiver<WorkerMessage>,
    ) -> Result<(), FrameError> {
        let reports = &self.reports;
        let mut tasks = reports.watch_statuses();
        let mut routes = reports.watch_host_routes();
        let mut release_ack = reports.watch_release_ack();

        loop {
            while let Some(report) = self.poll_report() {
                for message in self.message(report).into_batches() {
                    writer.send(&message).await?;
                }
            }

            // If the state machine has given up on this manager, there is no timeout and the session is over.
            let timeout = {
                let machine = self.machine();
                machine.manager().and_then(|_| machine.poll_timeout())
            };
            let Some(timeout) = timeout else {
                return Ok(());
            };

            // The state machine decides what to report, so the first four branches only wake the loop.
            tokio::select! {
                () = tasks.changed() => {}
                () = routes.changed() => {}
                () = release_ack.changed() => {}
                () = sleep_until(timeout.into()) => {}
                () = reports.restart.requested() => {
                    let _ = writer.send(&WorkerMessage::Restarting).await;
                    reports.restart.confirm();
                    return Ok(());
                }
                Some(message) = outbox.recv() => writer.send(&message).await?,
            }
        }
    }

    fn poll_report(&self) -> Option<Report> {
        let reports = &self.reports;
        let tasks = reports.statuses();
        let routes = reports.host_routes();
        let release_seq = if self.managers.history.has_diverged() {
            0
        } else {
            reports.release_ack().release_seq
        };

        let reports = worker::Reports {
            tasks: &tasks,
            release_seq,
            routes: routes.as_ref(),
        };
        self.machine().poll_report(clock::instant(), &reports)
    }

    fn message(&self, report: Report) -> WorkerMessage {
        match report {
            Report::Register(routes) => {
                let tls_info = Some(self.managers.credentials().identity.tls_info());
                let description = NodeDescription {
                    tls_info,
                    installed: Some(self.network.config.installed),
                    is_shutting_down: self.reports.is_shutting_down(),
                    ..self.network.config.node.description()
                };
                WorkerMessage::Register {
                    description: Box::new(description),
                    addr: self.network.config.addresses.control.advertised,
                    data_path_addr: Some(self.network.config.addresses.data_path.advertised),
                    moved: self.network.config.moved,
                    routes,
                    seen: self.managers.history.position(),
                }
            }
            Report::Routes(routes) => WorkerMessage::Routes(routes),
            Report::Statuses(updates) => WorkerMessage::Statuses(updates),
            Report::Released(release_seq) => WorkerMessage::Released { release_seq },
            Report::Heartbeat => WorkerMessage::Heartbeat,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClusterOptions, Node, Role};

    /// Managers that were rolled back would take the old number for an acknowledgement of their next releases,
    /// and hand out addresses that the node still uses.
    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn an_assignment_of_another_history_withdraws_the_acknowledgement_of_releases() {
        let dir = tempfile::tempdir().unwrap();
        let start = |name| Node::test_builder(dir.path().join(name)).hostname(name);
        let node = start("first").start().await.unwrap();
        node.init(ClusterOptions::default()).await.unwrap();

        let worker = Arc::clone(&node.raw().active().unwrap().worker);
        let reports = &worker.reports;
        reports.acknowledge_releases(reports.release_ack(), 1000);
        worker.managers.history.note_divergence();

        // A new peer causes an assignment.
        let ticket = node.cluster().ticket(Role::Worker).await.unwrap();
        let peer = start("second").start().await.unwrap();
        peer.join(&ticket).await.unwrap();

        let mut acks = reports.watch_release_ack();
        let withdrawn = async {
            while acks.latest().release_seq == 1000 {
                acks.changed().await;
            }
        };
        timeout(Duration::from_secs(30), withdrawn).await.unwrap();
    }
}
