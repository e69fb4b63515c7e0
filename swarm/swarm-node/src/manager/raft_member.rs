//! This manager as a member of the Raft group: reads the replicated state and proposes commands.

use std::{
    fmt,
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use overlay_gossip::tokio::Agent;
use overlay_raft::{
    Config, MemberId, ProposeError, RedbLog, Role, Status, Transmit,
    tokio::{Applied, FatalError, Raft, Start, StartError},
};
use rustls::{ServerConfig, pki_types::CertificateDer};
use swarm_diagnosis::{findings::duplicates::Duplicates, wording::request_error};
use swarm_io::{Lock, Progress, Publisher, Spawner, Subscriber};
use swarm_state::{
    Change, Command, NodeId, Operation, Reply, RequestError, RequestErrorKind, State, Timestamp,
    election::{ELECTION_TIME, LEADER_TIMEOUT},
    epochs::LogPosition,
    leader::{AddressBook, Leader},
    object::Epoch,
    worker::{AbsentMembers, ManagerState},
};
use tokio::{
    sync::{broadcast, mpsc::UnboundedReceiver},
    time::sleep,
};

use super::{
    catalog_cache::CatalogCache,
    node_requests::NodeRequests,
    node_throttle::NodeThrottle,
    state_machine::{MemberContext, ReplicatedState, admit, decode_reply},
    store_freshness::Freshness,
    store_throttle::StoreThrottle,
};
#[cfg(feature = "unstable")]
use crate::rpc::{ListenerStats, logs::WeakLogClient};
use crate::{
    clock,
    credentials::Credentials,
    errors::{changing_role, outcome_unknown},
    kind::kind_of,
    lock_order,
    rpc::{
        Listener, ListenerHandle,
        control::{ControlReply, ControlRequest},
        messages::Hello,
    },
    security::{DataKey, UnlockKey, tls},
};

/// Settings of a manager.
pub(crate) struct ManagerConfig {
    pub(crate) node: NodeId,
    pub(crate) raft_id: MemberId,
    /// The advertised address.
    pub(crate) addr: SocketAddr,
    pub(crate) log: RedbLog,
    /// The key that encrypts the log.
    pub(crate) data_key: DataKey,
    pub(crate) start: Start,
    pub(crate) credentials: Credentials,
    pub(crate) listener: Listener,
    pub(crate) changes: broadcast::Sender<Change>,
}

/// The Raft handle and all other state shared between a manager's background tasks.
pub(crate) struct ManagerCore {
    pub(crate) raft: Raft<ReplicatedState>,
    pub(crate) node: NodeId,
    pub(crate) data_key: DataKey,
    /// The unlock key with which the data key was last saved by this process.
    saved_unlock_key: Publisher<Option<UnlockKey>>,
    /// The epoch of the Raft group.
    pub(super) epoch: Epoch,
    pub(crate) duplicates: Duplicates,
    pub(super) catalog: CatalogCache,
    pub(super) address_book: Lock<AddressBook>,
    pub(super) node_requests: NodeRequests,
    pub(super) throttle: NodeThrottle,
    pub(super) store_throttle: StoreThrottle,
    pub(super) store_freshness: Freshness,
    /// The commit index at the start, up to which the log is replayed even without a leader.
    pub(super) saved_commit: u64,
    /// A follower's connection to the leader for task logs, if one is open.
    #[cfg(feature = "unstable")]
    pub(super) leader_logs: Lock<Option<WeakLogClient>>,
    /// The leader state machine.
    decisions: Lock<Leader>,
    /// The gossip agent used for failure detection, set once the worker has started it.
    pub(super) gossip: OnceLock<Agent>,
    /// The peers that this node's worker considers absent.
    pub(super) absent: OnceLock<Subscriber<AbsentMembers>>,
    credentials: Publisher<Credentials>,
    listener: ListenerHandle,
    /// Moves while a manager without a vote receives or applies the log.
    pub(super) catching_up: Progress,
    pub(super) tasks: Spawner,
}

/// Outcome of a request to the leader.
#[derive(Debug)]
pub(crate) enum LeaderReply {
    /// The request was not sent, because the leader is unknown or unreachable.
    NotSent,
    /// The request was sent, but no reply arrived: the leader may have executed it.
    Unknown,
    Reply(ControlReply),
}

/// Timeout for a proposal, including an election. Slow disks get more time.
const PROPOSE_TIMEOUT: Duration = LEADER_TIMEOUT.saturating_mul(2);
/// How long to keep waiting for the old leader's reply after a new one has been elected.
const FORMER_LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a new manager may make no progress on its way to becoming a voter.
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The number of disk writes to allow for on top of `JOIN_TIMEOUT`, so that managers with slow disks can join.
const JOIN_WRITES: u32 = 8;
/// How long a new manager may take to save or load a snapshot, before we assume that it hangs.
const MAX_INSTALL_TIME: Duration = Duration::from_secs(120);

impl fmt::Debug for ManagerCore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ManagerCore")
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}

impl ManagerCore {
    /// Reads the log and starts Raft, blocking on disk I/O. Also returns the queue of outgoing Raft messages
    /// and the listener for the manager port.
    pub(super) fn new(
        config: ManagerConfig,
        tasks: Spawner,
    ) -> Result<(Arc<Self>, UnboundedReceiver<Transmit>, Listener), StartError> {
        let context = MemberContext {
            node: config.node,
            addr: config.addr,
        };
        let mut raft_config = Config::new(config.raft_id);
        raft_config.tick = ELECTION_TIME / (2 * raft_config.election_ticks);
        raft_config.context = Some(context.to_bytes());
        raft_config.proposal_timeout = PROPOSE_TIMEOUT;
        raft_config.set_admit(move |from, entry| {
            // Our own commands have this version and this clock already.
            if from == config.raft_id {
                Some(entry)
            } else {
                admit(entry)
            }
        });
        let state = ReplicatedState::new(config.changes);
        let (raft, outgoing) =
            overlay_raft::tokio::start_with_store(raft_config, config.log, config.start, state)?;

        let saved_commit = Subscriber::from(raft.status()).get().commit;
        let manager = Self {
            raft,
            saved_commit,
            node: config.node,
            data_key: config.data_key,
            saved_unlock_key: Publisher::new(None),
            epoch: config.credentials.epochs.own(),
            duplicates: Duplicates::default(),
            catalog: CatalogCache::default(),
            address_book: Lock::default(),
            node_requests: NodeRequests::default(),
            throttle: NodeThrottle::new(),
            store_throttle: StoreThrottle::new(),
            store_freshness: Freshness::default(),
            #[cfg(feature = "unstable")]
            leader_logs: Lock::default(),
            decisions: Lock::new(Leader::new(config.node, clock::instant())),
            gossip: OnceLock::new(),
            absent: OnceLock::new(),
            credentials: Publisher::new(config.credentials),
            listener: config.listener.handle(),
            catching_up: Progress::default(),
            tasks,
        };
        Ok((Arc::new(manager), outgoing, config.listener))
    }

    /// Connects gossip to the leader's failure detection. Only the first call has an effect.
    pub(crate) fn set_gossip(&self, gossip: Agent, absent: Subscriber<AbsentMembers>) {
        let _ = self.absent.set(absent);
        let _ = self.gossip.set(gossip);
    }

    /// Records that the manager's files are now locked with this key, or not at all.
    pub(super) fn unlock_key_saved(&self, key: Option<UnlockKey>) {
        self.saved_unlock_key.set(key);
    }

    pub(super) fn watch_saved_unlock_key(&self) -> Subscriber<Option<UnlockKey>> {
        self.saved_unlock_key.subscribe()
    }

    pub(crate) fn read<R>(&self, read: impl FnOnce(&State) -> R) -> R {
        let _held = lock_order::REPLICATED_STATE.hold();
        self.raft.with(|replicated| read(replicated.state()))
    }

    /// Returns a snapshot of this manager's view of the Raft group.
    pub(crate) fn status(&self) -> Status {
        self.watch_raft().get()
    }

    /// Changes with every applied entry and every election, and is closed when Raft stops. The current status
    /// counts as a change.
    pub(crate) fn watch_raft(&self) -> Subscriber<Status> {
        let mut status = Subscriber::from(self.raft.status());
        status.mark_changed();
        status
    }

    /// Returns the swarm's time, which unlike this manager's clock never goes backwards.
    pub(super) fn time(&self) -> Timestamp {
        self.read(|state| state.time_at(clock::now()))
    }

    /// Locks the leader state machine. The closure must not call [`read`](Self::read), see
    /// [`lock_order`].
    pub(super) fn decide<R>(&self, decide: impl FnOnce(&mut Leader) -> R) -> R {
        decide(&mut self.decisions.lock())
    }

    /// Waits until [`read`](Self::read) returns everything that any manager has confirmed before
    /// this call. Concurrent calls share one message to the leader.
    pub(crate) async fn read_barrier(&self) -> Result<(), RequestError> {
        match self.raft.read_barrier().await {
            Ok(_) => Ok(()),
            Err(_) if self.state() == ManagerState::Excluded => Err(changing_role()),
            Err(ProposeError::NotLeader { .. } | ProposeError::Timeout) => Err(no_leader()),
            Err(error) => Err(self.request_error(&error)),
        }
    }

    /// Explains why this manager has stopped and what to do about it. Returns `None` if it is running or will
    /// recover automatically.
    pub(crate) fn failure(&self) -> Option<String> {
        let error = self.raft.fatal_error()?;
        if error.is_log_lost() {
            return None;
        }

        let advice = if matches!(error, FatalError::Store(_)) {
            "; check the disk and restart the daemon"
        } else {
            ""
        };
        Some(format!("this manager has stopped: {error}{advice}"))
    }

    /// Converts the error of a request that changes nothing, and so can always be repeated.
    pub(super) fn request_error(&self, error: &ProposeError) -> RequestError {
        let mut error = self.proposal_error(error);
        error.kind = RequestErrorKind::Unavailable;
        error
    }

    fn proposal_error(&self, error: &ProposeError) -> RequestError {
        let error = propose_error(error);
        match self.failure() {
            Some(failure) => RequestError::new(error.kind, failure),
            None if error.kind == RequestErrorKind::Unavailable
                && self.state() == ManagerState::Excluded =>
            {
                changing_role()
            }
            None => error,
        }
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.status().role == Role::Leader && self.raft.fatal_error().is_none()
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.raft.fatal_error().is_none() && self.status().leader.is_some()
    }

    /// The last entry that this manager knows to be committed.
    pub(crate) fn committed(&self) -> LogPosition {
        let status = self.status();
        LogPosition {
            term: status.commit_term,
            index: status.commit,
        }
    }

    /// Whether the Raft log is corrupt, or the other managers have found it to be a stale copy.
    pub(crate) fn has_lost_log(&self) -> bool {
        self.raft
            .fatal_error()
            .is_some_and(|error| error.is_log_lost())
    }

    /// Returns this manager's standing in the Raft group.
    pub(crate) fn state(&self) -> ManagerState {
        if self.has_lost_log() || self.status().role == Role::Removed {
            ManagerState::Excluded
        } else if self.is_leader() {
            ManagerState::Leader
        } else if self.is_join_stalled() {
            ManagerState::JoinStalled
        } else {
            ManagerState::Follower
        }
    }

    /// Waits until Raft's status has changed, or Raft has stopped, after this call.
    pub(super) fn raft_changed(&self) -> impl Future<Output = ()> + use<> {
        let mut status = self.watch_raft().subscribe();
        let is_running = !status.is_closed();
        async move {
            if is_running {
                let _ = status.try_changed().await;
            } else {
                std::future::pending().await
            }
        }
    }

    /// Waits until [`is_join_stalled`](Self::is_join_stalled).
    pub(super) async fn join_stalled(&self) {
        // A join stalls when nothing happens, and its timeout moves with the measured disk latency. Only a timer
        // can notice that, but a voter needs none.
        while !self.is_join_stalled() {
            self.wait_while(|| self.has_vote()).await;
            sleep(STALL_CHECK_INTERVAL).await;
        }
    }

    /// Whether its own log lists this manager as a voter. The group may count its vote earlier.
    pub(crate) fn has_vote(&self) -> bool {
        let status = self.status();
        status.voters.contains(&status.id)
    }

    /// Whether this manager has no vote, and has stopped getting closer to one.
    pub(super) fn is_join_stalled(&self) -> bool {
        let health = self.raft.health();
        let mut limit = JOIN_TIMEOUT + health.write_time * JOIN_WRITES;
        if !health.is_disk_full {
            limit += health
                .disk_wait
                .max(health.apply_wait)
                .min(MAX_INSTALL_TIME);
        }
        !self.has_vote() && self.catching_up.silence() > limit
    }

    /// Node ids and addresses of all managers, according to the Raft log.
    pub(crate) fn members(&self) -> Vec<MemberContext> {
        self.status()
            .members
            .values()
            .filter_map(|context| MemberContext::from_bytes(context))
            .collect()
    }

    /// Returns the leader's node id and current address, if known.
    pub(crate) fn leader(&self) -> Option<MemberContext> {
        let status = self.status();
        let leader = MemberContext::from_bytes(status.members.get(&status.leader?)?)?;

        let addr = self.locate(&leader)?;
        Some(MemberContext { addr, ..leader })
    }

    /// Commits a command and waits until this manager has applied it. A follower forwards the command to the
    /// leader, and Raft retries it across elections and leadership transfers.
    pub(crate) async fn propose(&self, operation: Operation) -> Result<Reply, RequestError> {
        let command = operation.at(clock::now()).with_random(clock::random);
        self.propose_entry(encode(&command)?).await
    }

    /// Like [`propose`](Self::propose), on behalf of a node that we do not trust. Waits for its rate limit.
    pub(super) async fn propose_for(
        &self,
        node: NodeId,
        operation: Operation,
    ) -> Result<Reply, RequestError> {
        let entry = encode(&operation.at(clock::now()).with_random(clock::random))?;
        self.throttle.pace_entry(node, entry.len()).await;
        self.propose_entry(entry).await
    }

    async fn propose_entry(&self, entry: Vec<u8>) -> Result<Reply, RequestError> {
        // Afterwards we could not tell whether Raft had stopped before or after it took the entry.
        if self.raft.fatal_error().is_some() {
            return Err(self.request_error(&ProposeError::Stopped));
        }

        match self.raft.propose(entry).await {
            Ok(applied) => outcome(&applied),
            Err(error) => Err(self.proposal_error(&error)),
        }
    }

    /// Commits a command without forwarding it. The outer error comes from Raft; the inner one means that the
    /// command itself was rejected.
    pub(super) async fn propose_as_leader(
        &self,
        command: &Command,
    ) -> Result<Result<Reply, RequestError>, ProposeError> {
        let entry = match encode(command) {
            Ok(entry) => entry,
            Err(error) => return Ok(Err(error)),
        };

        let applied = self.raft.propose_as_leader(entry).await?;
        Ok(outcome(&applied))
    }

    /// Sends one request to the leader.
    pub(crate) async fn ask_leader(&self, request: &ControlRequest) -> LeaderReply {
        let Some(leader) = self.leader() else {
            return LeaderReply::NotSent;
        };

        tracing::debug!(request = kind_of(request), leader = %leader.node, "asking the leader");

        // Stop dialling an unresponsive leader as soon as it has a successor.
        let dialed = tokio::select! {
            dialed = self.dial(&leader, &Hello::Control) => dialed,
            () = self.leader_replaced(leader.node) => None,
        };
        let Some(mut connection) = dialed else {
            return LeaderReply::NotSent;
        };

        // Even a failed write may have delivered the whole request.
        if connection.send(request).await.is_err() {
            return LeaderReply::Unknown;
        }

        // A deposed leader may still have committed the request, so give its reply time to arrive.
        let replaced = async {
            self.leader_replaced(leader.node).await;
            sleep(FORMER_LEADER_TIMEOUT).await;
        };
        tokio::select! {
            reply = connection.recv(PROPOSE_TIMEOUT) => match reply {
                Ok(reply) => LeaderReply::Reply(reply),
                Err(_) => LeaderReply::Unknown,
            },
            () = replaced => LeaderReply::Unknown,
        }
    }

    /// Waits until a node other than `former` is the leader.
    pub(super) async fn leader_replaced(&self, former: NodeId) {
        self.wait_while(|| self.leader().is_none_or(|leader| leader.node == former))
            .await;
    }

    /// Returns only if Raft has stopped without a known reason, which means that its task has
    /// panicked.
    pub(super) async fn monitor_raft(self: Arc<Self>) {
        let mut status = self.watch_raft();
        let id = status.get().id.get();
        let mut applied = 0;
        let mut is_registered = false;
        while status.try_changed().await.is_ok() {
            // Entries after its own registration bring a learner no closer to its vote.
            let latest = status.get().applied;
            if std::mem::replace(&mut applied, latest) != latest && !is_registered {
                self.catching_up.note();
                let listed =
                    self.read(|state| Some(state.node(self.node)?.manager.as_ref()?.raft_id));
                is_registered = listed == Some(id);
            }
        }

        // Returning would raise the alarm and stop the whole node. A known reason is handled through
        // `failure` and `state` instead.
        if self.raft.fatal_error().is_some() {
            std::future::pending().await
        }
    }

    /// Keeps Raft's snapshot settings in sync with the swarm spec.
    pub(super) async fn apply_snapshot_settings(self: Arc<Self>) {
        loop {
            let settings = self.snapshot_settings();
            if let Some((interval, kept_entries)) = settings {
                self.raft.set_snapshot_interval(interval, kept_entries);
            }
            self.wait_while(|| self.snapshot_settings() == settings)
                .await;
        }
    }

    fn snapshot_settings(&self) -> Option<(u64, u64)> {
        self.read(|state| {
            let spec = &state.cluster()?.spec.raft;
            Some((spec.snapshot_interval, spec.log_entries_for_slow_followers))
        })
    }

    /// Waits for as long as a condition on the cluster state or the Raft group holds. Nothing changes once Raft has
    /// stopped.
    pub(super) async fn wait_while(&self, holds: impl Fn() -> bool) {
        self.watch_raft().wait_until(|_| !holds()).await;
    }

    #[cfg(feature = "unstable")]
    pub(crate) fn listener_stats(&self) -> ListenerStats {
        self.listener.stats()
    }

    pub(crate) fn credentials(&self) -> Credentials {
        self.credentials.get()
    }

    /// Waits until a root rotation leaves an already accepted peer's certificate chain untrusted.
    pub(super) async fn distrusts(
        &self,
        peer: &[CertificateDer<'_>],
        accepted_with: Option<&Arc<ServerConfig>>,
    ) {
        let distrusted = self.credentials.wait_until(|credentials| {
            // The handshake has already verified the chain against this configuration.
            let is_unchanged =
                accepted_with.is_some_and(|config| Arc::ptr_eq(config, &credentials.server));
            !is_unchanged && !tls::is_issued_below(credentials.identity.ca_pem(), peer)
        });
        distrusted.await;
    }

    /// Replaces the certificate for later connections.
    pub(crate) fn set_credentials(&self, credentials: Credentials) {
        self.listener.set_config(Arc::clone(&credentials.server));
        self.credentials.set(credentials);
    }
}

fn encode(command: &Command) -> Result<Vec<u8>, RequestError> {
    tracing::debug!(command = kind_of(&command.operation), "proposing a command");
    command
        .to_entry()
        .map_err(|error| RequestError::rpc(RequestErrorKind::InvalidArgument, error))
}

fn outcome(applied: &Applied) -> Result<Reply, RequestError> {
    tracing::debug!(index = applied.index, "the command was committed");
    decode_reply(&applied.reply).inspect(log_lifted_policies)
}

/// An automatic rollback has no caller who could be shown the warning.
fn log_lifted_policies(reply: &Reply) {
    for change in &reply.changes {
        if let Some(warning) = change.policy_warning() {
            tracing::warn!("{warning}");
        }
    }
}

/// Converts a failed proposal into a user-facing error.
pub(super) fn propose_error(error: &ProposeError) -> RequestError {
    use RequestErrorKind::{InvalidArgument, OutcomeUnknown, Unavailable};

    match error {
        ProposeError::NotLeader { leader: None } => no_leader(),
        ProposeError::TooLarge { .. } => RequestError::rpc(InvalidArgument, error),
        ProposeError::Refused => RequestError::rpc(
            InvalidArgument,
            "the leader does not understand this command",
        ),
        ProposeError::NotLeader { .. }
        | ProposeError::Busy
        | ProposeError::MemberRemoved { .. }
        | ProposeError::MemberNotFound { .. }
        | ProposeError::QuorumLoss { .. } => RequestError::rpc(Unavailable, error),
        ProposeError::Hanging => RequestError::rpc(OutcomeUnknown, HANGING),
        ProposeError::LeadershipLost
        | ProposeError::Timeout
        | ProposeError::JoinUnanswered
        | ProposeError::Stopped
        | _ => outcome_unknown(error),
    }
}

const HANGING: &str = "the disk of this manager hangs or is full, or the manager is stuck; use \
    another manager. A change that was requested may still be made";

fn no_leader() -> RequestError {
    request_error(RequestErrorKind::Unavailable, |words| words.no_leader())
}
