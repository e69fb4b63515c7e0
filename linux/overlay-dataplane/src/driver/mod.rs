//! Schedules reconciliation. Each run of the reconciler is called a *pass*, and its cause
//! determines how much kernel state it reads back.
//!
//! | cause | the pass reads |
//! |---|---|
//! | an update, or [`sync`](crate::DataPlane::sync) | nothing: it applies the differences to the last pass, if there are any |
//! | the kernel announces a change by another program | the links, our rules and the firewall, each if it has changed |
//! | [`check_interval`](crate::Config::check_interval) has passed | the host, the namespaces with announced changes, and some of the others in turn; if no other program has changed anything, only new namespaces or [nothing](crate::driver::check_schedule) |

pub(crate) mod announcements;
mod budget;
pub(crate) mod check;
mod check_schedule;
mod fast_path;
mod health_checks;
mod kept_sockets;
mod kernel_changes;
pub(crate) mod lock;
mod passes;
mod probes;
pub(crate) mod reconciler;
mod reports;
mod sampling;
mod tasks;
mod twin_probing;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    net::IpAddr,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use overlay_core::seal::Session;
use overlay_linux::{keeper::SocketKeeper, nft::Nft};
use tokio::{
    sync::{Notify, mpsc, oneshot, watch},
    task::{JoinError, spawn_blocking},
    time::{Instant, Interval, sleep, sleep_until},
};

use self::{
    budget::Budget, check_schedule::CheckSchedule, kept_sockets::KeeperFailure,
    kernel_changes::KernelChanges, lock::NamespaceLock, passes::Passes, reconciler::Reconciler,
    reports::Reports, tasks::Tasks,
};
use crate::{
    Config, Connections, DataPlaneFailure, FailedObject, HostId, Report, State, Tunnel,
    connections::{ConnectionMap, Departures, Increase},
    dns::DnsServers,
    health::{
        echo::EchoRequest, host::HostProblems, samples::PeerStatus, stats::Counters,
        tunnels::TunnelChecks,
    },
    kernel::{fast_path::Accelerator, stale_flows::StaleFlows, tunnel_traffic::TunnelTraffic},
    model::topology::{DesiredState, Topology},
    pace::Pace,
    state::Versions,
    user_plane::{UserPlaneHandle, seal_session::SealSession},
};

/// What the handle and the driver share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: Config,
    state: RwLock<State>,
    /// Whether the caller has described anything yet. Until then, a pass would delete everything.
    is_described: AtomicBool,
    pub(crate) changed: Notify,
    /// Weak, because the driver stops when the handle's sender is dropped.
    requests: mpsc::WeakUnboundedSender<Request>,
    pub(crate) pace: Pace,
    /// The topology of the last pass.
    pub(crate) topology: watch::Sender<Option<Arc<Topology>>>,
    /// `None` or closed while the probe socket is not open.
    pub(crate) echo_requests: watch::Sender<Option<mpsc::UnboundedSender<EchoRequest>>>,
    /// What the probes show, by VTEP.
    tunnels: Mutex<BTreeMap<IpAddr, (Tunnel, PeerStatus)>>,
    pub(crate) host_problems: watch::Sender<Arc<HostProblems>>,
    pub(crate) tunnel_checks: watch::Sender<TunnelChecks>,
    pub(crate) tunnel_traffic: TunnelTraffic,
    pub(crate) fast_path: Arc<Accelerator>,
    pub(crate) seal_session: Mutex<SealSession>,
    pub(crate) user_plane: UserPlaneHandle,
    pub(crate) counters: Counters,
    connections: Mutex<ConnectionMap>,
    stale_flows: Arc<StaleFlows>,
    keeper: SocketKeeper,
    pub(crate) keeper_failure: KeeperFailure,
}

/// A request from the handle. Dropping the handle has the same effect as `Stop`.
#[derive(Debug)]
pub(crate) enum Request {
    Sync(oneshot::Sender<Arc<Report>>),
    Serve,
    Resume,
    Stop,
}

impl Shared {
    pub(crate) fn new(
        config: Config,
        state: State,
        seal_session: SealSession,
        requests: mpsc::WeakUnboundedSender<Request>,
    ) -> Self {
        let keeper_failure = KeeperFailure::default();
        let keeper = kept_sockets::take_over(&config, &keeper_failure);
        let fast_path = Arc::new(Accelerator::new(config.fast_path));
        Self {
            config,
            state: RwLock::new(state),
            is_described: AtomicBool::new(false),
            changed: Notify::new(),
            requests,
            pace: Pace::new(),
            topology: watch::Sender::new(None),
            echo_requests: watch::Sender::new(None),
            tunnels: Mutex::default(),
            host_problems: watch::Sender::default(),
            tunnel_checks: watch::Sender::default(),
            tunnel_traffic: TunnelTraffic::open(Arc::clone(&fast_path)),
            fast_path,
            seal_session: Mutex::new(seal_session),
            user_plane: UserPlaneHandle::new(keeper.clone()),
            counters: Counters::default(),
            connections: Mutex::default(),
            stale_flows: Arc::default(),
            keeper,
            keeper_failure,
        }
    }

    pub(crate) fn read_state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn write_state(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn tunnels(&self) -> MutexGuard<'_, BTreeMap<IpAddr, (Tunnel, PeerStatus)>> {
        self.tunnels.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The tunnels to the peers that are not down.
    pub(crate) fn tunnels_by_host(&self) -> BTreeMap<HostId, Tunnel> {
        let Some(topology) = self.topology.borrow().clone() else {
            return BTreeMap::new();
        };

        let observed = self.tunnels();
        let mut tunnels = BTreeMap::new();
        for (host, peer) in topology.peers.iter().filter(|(_, peer)| !peer.is_down) {
            let (tunnel, status) = observed.get(&peer.vtep).copied().unwrap_or_default();
            tunnels.insert(host.clone(), tunnel.with_samples(status));
        }
        tunnels
    }

    /// Reads the kernel's connection counters and returns the totals. Blocks.
    pub(crate) fn read_connections(&self) -> Vec<Connections> {
        let mut map = self.connections();
        let topology = self.topology.borrow().clone();

        if let Some(topology) = topology {
            let increases = map.read(&topology, &topology.namespaces.keys().copied().collect());
            map.expire();
            self.record_connections(&mut map, &increases, &topology);
        }
        map.forget_released(|_| true);
        map.totals()
    }

    fn connections(&self) -> MutexGuard<'_, ConnectionMap> {
        self.connections
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn record_connections(
        &self,
        map: &mut ConnectionMap,
        increases: &[Increase],
        topology: &Topology,
    ) {
        // Take the state lock in short batches, because it holds up updates and the DNS queries
        // queued behind them.
        for batch in increases.chunks(CONNECTIONS_PER_LOCK) {
            map.record(batch, &self.read_state(), topology);
        }
    }

    /// Credits the owners of addresses with their connections, before a pass gives the addresses to others.
    fn settle_counters(&self, before: &DesiredState, after: &DesiredState) {
        // A namespace takes its counters with it, and an audit must not miss a short job.
        let topology = &before.topology;
        let mut inodes: BTreeSet<u64> = after
            .topology
            .removed_workloads(topology)
            .filter(|workload| !workload.audited_access.is_open())
            .map(|workload| workload.netns.inode())
            .collect();

        // Most passes need not wait for a reading that is in progress.
        if inodes.is_empty() && before.tables.members == after.tables.members {
            return;
        }

        let mut map = self.connections();
        let with_reuse = map.note_owners(&before.tables, &after.tables);
        inodes.extend(
            with_reuse
                .iter()
                .flat_map(|network| topology.namespaces_in(network)),
        );
        if !inodes.is_empty() {
            let increases = map.read(topology, &inodes);
            self.record_connections(&mut map, &increases, topology);
        }
        if !with_reuse.is_empty() {
            map.forget_released(|network| with_reuse.contains(network));
        }
    }

    /// Moves the counts of removed ports and workloads from the kernel to the totals.
    fn retire_counters(&self, nft: &mut Nft, departures: &Departures, topology: &Topology) {
        let mut map = self.connections();
        match map.retire(nft, departures, topology) {
            Ok(increases) => self.record_connections(&mut map, &increases, topology),
            Err(error) => tracing::debug!(%error, "leaving stale connection counters to expire"),
        }
    }

    pub(crate) fn notify_described(&self) {
        self.is_described.store(true, Ordering::SeqCst);
        self.changed.notify_one();
    }

    /// Returns the current nonce session, after checking whether the clock has jumped.
    fn seal_session(&self) -> Option<Session> {
        let mut session = self
            .seal_session
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        session.check_clock();
        if self.user_plane.needs_new_session() {
            session.advance();
        }
        session.current()
    }
}

/// Runs passes until the handle stops the data plane.
pub(crate) async fn run(
    shared: Arc<Shared>,
    requests: mpsc::UnboundedReceiver<Request>,
    reports: &watch::Sender<Arc<Report>>,
    lock: &NamespaceLock,
) {
    let mut driver = Driver {
        requests,
        reports: Reports::new(reports),
        lock,
        tasks: Tasks::default(),
        waiting: Vec::new(),
        stage: if shared.config.is_paused {
            Stage::Paused
        } else {
            Stage::Running
        },
        kernel: KernelChanges::subscribe(shared.pace.clone()),
        updates: Budget::UPDATES,
        updates_in_a_row: 0,
        next_check: Instant::now() + shared.config.check_interval,
        schedule: CheckSchedule::new(),
        clock_checks: shared.pace.rounds(Pace::ROUND / 2),
        dns_servers: DnsServers::new(&shared.keeper, Arc::<Shared>::clone(&shared)),
        dns_versions: Versions::default(),
        passes: None,
        shared,
    };

    driver.start_tasks();
    driver.run().await;
}

struct Driver<'a> {
    shared: Arc<Shared>,
    requests: mpsc::UnboundedReceiver<Request>,
    reports: Reports<'a>,
    lock: &'a NamespaceLock,
    tasks: Tasks,
    /// Callers of `sync` that are waiting for the next pass.
    waiting: Vec<oneshot::Sender<Arc<Report>>>,
    stage: Stage,
    kernel: KernelChanges,
    updates: Budget,
    /// The number of passes since the kernel was last read.
    updates_in_a_row: u32,
    next_check: Instant,
    schedule: CheckSchedule,
    /// A host that was restored from a snapshot reuses nonces until it notices that its clock has jumped.
    clock_checks: Interval,
    dns_servers: DnsServers,
    /// The description that `dns_servers` reflects.
    dns_versions: Versions,
    /// `None` before the first pass, and after a panic in one.
    passes: Option<Passes>,
}

/// How much the data plane does with its description.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Stage {
    /// Nothing, because the description may be incomplete.
    Paused,
    /// Answers DNS queries and forwards packets, but leaves the kernel alone.
    Serving,
    /// Also configures the kernel.
    Running,
}

/// Why a pass runs.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Cause {
    /// The description may have changed.
    Update,
    /// Another program may have changed the kernel's state.
    Notification,
    /// The same, but only for our nf_tables rules or the host's firewall, as after each ban by fail2ban.
    ForeignRules,
    /// It is time for the regular check.
    Timer,
}

impl Driver<'_> {
    async fn run(&mut self) {
        while let Some(mut cause) = self.next_cause().await {
            // Foreign changes tend to come in bursts, so wait for the rest. Updates need no such
            // delay, because those that arrive during one pass are batched into the next.
            if cause == Cause::Notification {
                sleep(DEBOUNCE).await;
            }

            // Take all queued requests first, so that one pass answers every waiting `sync`.
            while let Ok(request) = self.requests.try_recv() {
                if !self.handle_request(request) {
                    return;
                }
            }

            if self.stage == Stage::Paused {
                continue;
            }
            let is_described = self.shared.is_described.load(Ordering::SeqCst);

            // Restart panicked tasks only on the timer, so that one that always panics cannot spin.
            if cause == Cause::Timer && self.tasks.take_panics() {
                self.start_tasks();
                // The task that panicked may have been a DNS server, so have those checked too.
                self.dns_versions.forget();
            } else if cause == Cause::Timer && self.can_skip_check().await {
                self.next_check = Instant::now()
                    + self.shared.config.check_interval * self.shared.pace.slowdown();
                if self.waiting.is_empty() {
                    continue;
                }
                cause = Cause::Update;
            }
            self.update_dns_servers();

            if self.stage == Stage::Running {
                let report = self.pass(cause).await;
                for reply in self.waiting.drain(..) {
                    let _ = reply.send(Arc::clone(&report)); // fails if the caller was cancelled
                }
                self.close_released_sockets();
            } else if is_described && let Err(error) = self.run_in_background(Passes::forward).await
            {
                tracing::warn!(%error, "cannot forward while the data plane is paused");
            }

            // Any inherited socket that is still unclaimed belongs to a workload that is gone.
            if is_described {
                self.shared.keeper.close_unclaimed();
            }
            if let Some(error) = self.shared.keeper.take_failure() {
                self.shared.keeper_failure.record(&error);
            }
        }
    }

    /// Starts the tasks that are not running.
    fn start_tasks(&mut self) {
        self.tasks.ensure("host DNS servers", || {
            self.dns_servers.follow_host(&self.shared.pace)
        });
        self.tasks.ensure("health checks", || {
            health_checks::run(Arc::clone(&self.shared))
        });
        self.tasks.ensure("stale flows", || {
            Arc::clone(&self.shared.stale_flows).run(self.shared.pace.clone())
        });
        self.tasks
            .ensure("probes", || probes::start(Arc::clone(&self.shared)));
        self.tasks
            .ensure("fast path", || fast_path::run(Arc::clone(&self.shared)));
    }

    /// Waits for a reason to run a pass. Returns `None` when the data plane should stop.
    async fn next_cause(&mut self) -> Option<Cause> {
        let is_running = self.stage == Stage::Running;
        let may_repair = is_running && self.passes.is_some();
        let may_check = is_running && self.shared.is_described.load(Ordering::SeqCst);

        let now = Instant::now();
        let next_pass = now + self.updates.delay(now.into_std());
        let pause = || async move {
            // Timers have a resolution of a millisecond, which a single change should not wait for.
            if next_pass > Instant::now() {
                sleep_until(next_pass).await;
            }
        };

        loop {
            let due = async {
                // Give updates priority. A pass that reads the kernel would mistake a pending
                // update for drift, and go on to compare every rule and scan conntrack.
                let prefers_updates = self.updates_in_a_row < MAX_UPDATES_IN_A_ROW;

                // Once it is their turn, repairs skip the pause between updates. Each `sync` starts
                // that pause again, so frequent calls would put them off forever.
                if prefers_updates {
                    pause().await;
                }
                let update = async {
                    pause().await;
                    self.shared.changed.notified().await;
                };

                let have_rules_changed = || {
                    let passes = self.passes.as_mut();
                    passes.is_none_or(|passes| passes.reconciler.have_rules_changed())
                };

                tokio::select! {
                    biased;
                    () = self.shared.changed.notified(), if prefers_updates => Cause::Update,
                    () = sleep_until(self.next_check), if may_check => Cause::Timer,
                    () = self.kernel.changed(have_rules_changed), if may_repair => Cause::Notification,
                    () = update => Cause::Update,
                }
            };

            tokio::select! {
                cause = due => return Some(cause),
                request = self.requests.recv() => {
                    return self.handle_request(request?).then_some(Cause::Update);
                }
                () = self.tasks.next_panic() => return Some(Cause::Update),
                _ = self.clock_checks.tick() => {
                    self.lock.discard_connections();
                    if self.has_new_seal_session() {
                        return Some(Cause::Update);
                    }
                }
            }
        }
    }

    /// Returns `false` if the data plane should stop.
    fn handle_request(&mut self, request: Request) -> bool {
        match request {
            Request::Sync(reply) => self.waiting.push(reply),
            Request::Serve => self.stage = self.stage.max(Stage::Serving),
            Request::Resume => self.stage = Stage::Running,
            Request::Stop => return false,
        }
        true
    }

    fn has_new_seal_session(&self) -> bool {
        let passes = self.passes.as_ref();
        let built = passes.and_then(|passes| passes.topologies.last());
        built.is_some_and(|built| built.seal_session != self.shared.seal_session())
    }

    fn update_dns_servers(&mut self) {
        let state = self.shared.read_state();
        let earlier = mem::replace(&mut self.dns_versions, state.versions().clone());

        for &namespace in state.versions().namespaces_since(&earlier) {
            self.dns_servers.update(
                namespace,
                state.dns_clients(namespace),
                &self.shared.config,
                self.tasks.set(),
                &self.shared.counters.dns,
                |server| {
                    let shared = Arc::clone(&self.shared);
                    Arc::new(move |question| shared.read_state().resolve(server, question))
                },
            );
        }
    }

    /// Runs one pass, publishes its report, and plans the next check.
    async fn pass(&mut self, mut cause: Cause) -> Arc<Report> {
        if !self.shared.is_described.load(Ordering::SeqCst) {
            let reason = "nothing is described yet; call update first";
            return Arc::new(Report::aborted(DataPlaneFailure::of_host(reason)));
        }
        if cause == Cause::Update
            && let Some(report) = self
                .passes
                .as_ref()
                .and_then(|passes| passes.report_if_current(&self.shared))
        {
            return self.publish(report);
        }

        // Any pass other than an update reads the kernel, which covers all notifications so far.
        if cause == Cause::Update {
            self.updates_in_a_row = self.updates_in_a_row.saturating_add(1);
        } else {
            self.updates_in_a_row = 0;
            let has_link_changes = self.kernel.forget();
            if cause == Cause::Notification && !has_link_changes {
                cause = Cause::ForeignRules;
            }
        }

        self.schedule.note_foreign_changes();
        self.kernel.mute();
        let start = Instant::now();
        let pass = self.run_in_background(move |passes, shared| passes.run(shared, cause));
        let report = pass.await.unwrap_or_else(|error| {
            let reason = format!("the pass ended early: {error}");
            Report::aborted(DataPlaneFailure::of_host(reason))
        });
        let elapsed = start.elapsed();

        let links = self.passes.as_ref().map(|passes| passes.reconciler.links());
        self.kernel.unmute(links.and_then(|links| links.netlink()));
        if cause != Cause::Update {
            self.shared.fast_path.distrust_host();
        }

        match cause {
            Cause::Update => self.charge_update(elapsed),
            Cause::Notification | Cause::ForeignRules => self.kernel.spend(elapsed),
            Cause::Timer => {
                // Back off when checks are slow, so that they do not add to the load of a
                // struggling host. The limit keeps one stalled check from suspending all repairs.
                let interval = self.shared.config.check_interval;
                let pause = (elapsed * 20).clamp(interval, interval.saturating_mul(12));
                self.next_check = Instant::now() + pause;
                self.schedule.record_read(elapsed, &self.shared.pace);
            }
        }

        // After a change of links, udev and network managers may go on to change sysctls, which is not announced.
        if cause == Cause::Notification || !report.failures.is_empty() {
            self.schedule.read_soon();
        }
        if report.changes > 0 && cause != Cause::Update {
            // Whoever has caused this drift may change more.
            self.shared.pace.hurry();
            self.schedule.read_soon();
        }
        if report.changes > 0 {
            tracing::debug!(changes = report.changes, "data plane changed");
            self.schedule.ignore_own_changes();
        }

        // A pass that keeps failing is left to the periodic check.
        if report.changes > 0 || report.is_complete_for_host() {
            let reconciler = self.passes.as_mut().map(|passes| &mut passes.reconciler);
            self.kernel
                .ignore_own_changes(|| reconciler.is_some_and(Reconciler::rules_are_unchanged));
        }

        if elapsed > SLOW_PASS {
            tracing::info!(
                ?elapsed,
                changes = report.changes,
                "data plane changes are slow"
            );
        }

        self.publish(report)
    }

    /// The budget protects the host from churn elsewhere in the cluster. Charging it for the host's own workloads,
    /// or for passes that someone has asked for, would only delay the news of other hosts.
    fn charge_update(&mut self, elapsed: Duration) {
        let is_own = self
            .passes
            .as_ref()
            .is_some_and(|passes| passes.has_changed_own_objects);
        if !is_own && self.waiting.is_empty() {
            self.updates.spend(Instant::now().into_std(), elapsed);
        }
    }

    /// Closing them waits for the kernel, which neither the callers of `sync` nor the next pass should do.
    fn close_released_sockets(&mut self) {
        let passes = self.passes.as_mut();
        if let Some(released) = passes.and_then(|passes| passes.reconciler.take_released()) {
            self.tasks.set().spawn_blocking(move || drop(released));
        }
    }

    /// Adds the failures that a pass neither causes nor repairs, and publishes its report.
    fn publish(&mut self, mut report: Report) -> Arc<Report> {
        report.failures.extend_from_slice(self.tasks.panics());

        let state = self.shared.read_state();
        for contradiction in state.contradictions().take(MAX_REPORTED_CONTRADICTIONS) {
            report.add_failure(FailedObject::Description, contradiction);
        }
        drop(state);

        let topology = self.shared.topology.borrow().clone();
        self.reports.publish(report, topology)
    }

    async fn can_skip_check(&mut self) -> bool {
        if self.schedule.is_due() {
            return false;
        }

        let answer = self.run_in_background(|passes, shared| {
            passes.release_memory();
            passes.can_skip_check(shared)
        });
        answer.await.unwrap_or(false)
    }

    /// Runs a pass on a blocking thread, because this thread has to keep answering DNS queries.
    async fn run_in_background<R: Send + 'static>(
        &mut self,
        pass: impl FnOnce(&mut Passes, &Shared) -> R + Send + 'static,
    ) -> Result<R, JoinError> {
        let shared = Arc::clone(&self.shared);

        // The caches move to the other thread. If the pass panics they are lost with it, so the
        // next pass reads the kernel instead of trusting a half-updated cache.
        let passes = self.passes.take();

        let running = spawn_blocking(move || {
            let mut passes = passes.unwrap_or_else(|| Passes::new(&shared));
            let outcome = pass(&mut passes, &shared);
            (passes, outcome)
        });

        let (passes, outcome) = running.await?;
        self.passes = Some(passes);
        Ok(outcome)
    }
}

/// Hands the sockets over before the fields' destructors close them, even after a panic.
impl Drop for Driver<'_> {
    fn drop(&mut self) {
        self.shared.keeper.hand_over();
    }
}

const CONNECTIONS_PER_LOCK: usize = 256;

/// Bounds the work of each pass while the description is broken.
const MAX_REPORTED_CONTRADICTIONS: usize = 100;
/// Keeps a constant stream of updates from starving the drift checks.
const MAX_UPDATES_IN_A_ROW: u32 = 16;
/// Changes by other programs within this time are repaired by one pass.
const DEBOUNCE: Duration = Duration::from_millis(3);
/// Passes slower than this are logged, because they delay new workloads and leave clients directed
/// to workloads that have exited.
const SLOW_PASS: Duration = Duration::from_secs(2);
