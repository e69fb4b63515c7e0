//! Decides when the kernel is compared with the description, and how thoroughly.
//!
//! | cause | the pass reads |
//! |---|---|
//! | an update, or [`sync`](crate::DataPlane::sync) | nothing: it applies the differences to the last pass |
//! | the kernel announces a change by another program | the links, and the rules if they have changed |
//! | [`check_interval`](crate::Config::check_interval) has passed | the host, the namespaces with announced changes, and some of the others in turn |

use std::{
    sync::{
        Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use overlay_core::seal::Session;
use tokio::{
    sync::{Notify, mpsc, oneshot, watch},
    task::spawn_blocking,
    time::{Instant, MissedTickBehavior, interval, sleep, sleep_until},
};

use crate::{
    Config, DataPlaneFailure, FailedObject, Report, State,
    dns::DnsServers,
    echo::EchoRequest,
    kernel_changes::KernelChanges,
    path_mtu,
    reconciler::Reconciler,
    seal_session::SealSession,
    stale_flows,
    tap::{Pins, Routers},
    topology::{DesiredState, Topology},
    underlay::{self, Underlay},
    user_plane::UserPlaneHandle,
};

/// What the handle and the driver share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: Config,
    state: RwLock<State>,
    /// Whether there has been an update. Before that, a pass would delete everything.
    is_described: AtomicBool,
    pub(crate) changed: Notify,
    /// The topology of the last pass.
    pub(crate) topology: watch::Sender<Option<Arc<Topology>>>,
    /// `None` or closed while the socket for echoes is not open.
    pub(crate) echo_requests: watch::Sender<Option<mpsc::UnboundedSender<EchoRequest>>>,
    pub(crate) seal_session: Mutex<SealSession>,
    pub(crate) user_plane: UserPlaneHandle,
}

/// A request of the handle. The driver stops when the handle is dropped, too.
#[derive(Debug)]
pub(crate) enum Request {
    Sync(oneshot::Sender<Arc<Report>>),
    Resume,
    Stop,
}

impl Shared {
    pub(crate) fn new(config: Config, state: State, seal_session: SealSession) -> Self {
        Self {
            config,
            state: RwLock::new(state),
            is_described: AtomicBool::new(false),
            changed: Notify::new(),
            topology: watch::Sender::new(None),
            echo_requests: watch::Sender::new(None),
            seal_session: Mutex::new(seal_session),
            user_plane: UserPlaneHandle::default(),
        }
    }

    pub(crate) fn read_state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn write_state(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn notify_described(&self) {
        self.is_described.store(true, Ordering::SeqCst);
        self.changed.notify_one();
    }

    /// Looks for a jump of the clock, and returns the session that is valid afterwards.
    fn seal_session(&self) -> Option<Session> {
        let mut session = self
            .seal_session
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        session.check_clock();
        session.current()
    }
}

/// Runs passes until the handle stops the data plane.
pub(crate) async fn run(
    shared: Arc<Shared>,
    requests: mpsc::UnboundedReceiver<Request>,
    reports: &watch::Sender<Arc<Report>>,
) {
    let applied_states = watch::Sender::new(None);
    tokio::spawn(stale_flows::run(applied_states.subscribe()));
    path_mtu::spawn(Arc::clone(&shared), applied_states.subscribe());

    let mut driver = Driver {
        requests,
        reports,
        applied_states,
        waiting: Vec::new(),
        is_paused: shared.config.is_paused,
        kernel: KernelChanges::subscribe(),
        next_check: Instant::now() + shared.config.check_interval,
        dns_servers: DnsServers::default(),
        dns_version: 0,
        passes: None,
        shared,
    };
    driver.run().await;
}

struct Driver<'a> {
    shared: Arc<Shared>,
    requests: mpsc::UnboundedReceiver<Request>,
    reports: &'a watch::Sender<Arc<Report>>,
    applied_states: watch::Sender<Option<DesiredState>>,
    /// Callers of `sync` who wait for the next pass.
    waiting: Vec<oneshot::Sender<Arc<Report>>>,
    is_paused: bool,
    kernel: KernelChanges,
    next_check: Instant,
    dns_servers: DnsServers,
    /// The topology version for which `dns_servers` run.
    dns_version: u64,
    /// `None` before the first pass, and after a panic in one.
    passes: Option<Passes>,
}

/// Why a pass runs.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Cause {
    /// The description may have changed.
    Update,
    /// Another program may have changed the kernel's state.
    Notification,
    /// It is time for the regular check.
    Timer,
}

impl Driver<'_> {
    async fn run(&mut self) {
        while let Some(cause) = self.next_cause().await {
            // Other programs often make several changes. Updates do not wait: those that arrive
            // during a pass are served together by the next one.
            if cause == Cause::Notification {
                sleep(DEBOUNCE).await;
            }
            while let Ok(request) = self.requests.try_recv() {
                if !self.handle_request(request) {
                    return;
                }
            }

            // DNS does not wait for the end of a pause: running workloads need it.
            self.update_dns_servers();
            if self.is_paused {
                continue;
            }

            let report = Arc::new(self.pass(cause).await);
            for reply in self.waiting.drain(..) {
                let _ = reply.send(Arc::clone(&report)); // fails if the caller was cancelled
            }
        }
    }

    /// Waits for a reason to run a pass. `None` means that the data plane stops.
    async fn next_cause(&mut self) -> Option<Cause> {
        let may_repair = self.passes.is_some();
        let may_check = !self.is_paused && self.shared.is_described.load(Ordering::SeqCst);
        let mut clock_checks = interval(CLOCK_CHECK_INTERVAL);
        clock_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        clock_checks.reset();

        loop {
            tokio::select! {
                () = self.shared.changed.notified() => return Some(Cause::Update),
                request = self.requests.recv() => {
                    return self.handle_request(request?).then_some(Cause::Update);
                }
                () = self.kernel.changed(), if may_repair => return Some(Cause::Notification),
                () = sleep_until(self.next_check), if may_check => return Some(Cause::Timer),
                _ = clock_checks.tick() => {
                    if self.has_new_seal_session() {
                        return Some(Cause::Update);
                    }
                }
            }
        }
    }

    /// Returns false if the data plane stops.
    fn handle_request(&mut self, request: Request) -> bool {
        match request {
            Request::Sync(reply) => self.waiting.push(reply),
            Request::Resume => self.is_paused = false,
            Request::Stop => return false,
        }
        true
    }

    fn has_new_seal_session(&self) -> bool {
        let built = self.passes.as_ref().and_then(|it| it.built.as_ref());
        built.is_some_and(|built| built.topology.seal_session != self.shared.seal_session())
    }

    fn update_dns_servers(&mut self) {
        let state = self.shared.read_state();
        if state.topology_version() == self.dns_version {
            return;
        }
        self.dns_version = state.topology_version();

        let config = &self.shared.config;
        self.dns_servers
            .update(state.dns_clients(), config, |server| {
                let shared = Arc::clone(&self.shared);
                Arc::new(move |question| shared.read_state().resolve(server, question))
            });
    }

    /// Runs one pass, publishes its report, and plans the next check.
    async fn pass(&mut self, cause: Cause) -> Report {
        if !self.shared.is_described.load(Ordering::SeqCst) {
            let reason = "nothing is described yet; call update first";
            return Report::aborted(DataPlaneFailure::of_host(reason));
        }

        // This pass reads the kernel, so it covers all notifications up to now.
        if cause != Cause::Update {
            self.kernel.forget();
        }

        let start = Instant::now();
        let report = self.run_in_background(cause).await;
        let elapsed = start.elapsed();

        match cause {
            Cause::Update => {}
            Cause::Notification => self.kernel.spend(elapsed),
            Cause::Timer => self.next_check = Instant::now() + self.shared.config.check_interval,
        }
        if report.changes > 0 {
            tracing::debug!(changes = report.changes, "data plane changed");
            let reconciler = self.passes.as_mut().map(|passes| &mut passes.reconciler);
            self.kernel
                .ignore_own_changes(|| reconciler.is_some_and(Reconciler::rules_are_unchanged));
        }
        if elapsed > SLOW_PASS {
            tracing::warn!(
                ?elapsed,
                changes = report.changes,
                "data plane changes are slow"
            );
        }

        self.publish(&report);
        report
    }

    /// Runs the pass on another thread, because this one answers DNS queries.
    async fn run_in_background(&mut self, cause: Cause) -> Report {
        let shared = Arc::clone(&self.shared);
        let passes = self.passes.take();
        let applied_states = self.applied_states.clone();

        let pass = spawn_blocking(move || {
            let mut passes = passes.unwrap_or_else(|| Passes::new(&shared, applied_states));
            let report = passes.run(&shared, cause);
            (passes, report)
        });

        match pass.await {
            Ok((passes, report)) => {
                self.passes = Some(passes);
                report
            }
            Err(error) => {
                let reason = format!("the pass ended early: {error}");
                Report::aborted(DataPlaneFailure::of_host(reason))
            }
        }
    }

    /// Logs each failure once, and wakes those who watch the reports.
    fn publish(&self, report: &Report) {
        let previous = Arc::clone(&self.reports.borrow());
        if previous.has_same_findings(report) {
            return;
        }

        for failure in &report.failures {
            if !previous.failures.contains(failure) {
                log_failure(failure);
            }
        }
        if report.failures.is_empty() && !previous.failures.is_empty() {
            tracing::info!("data plane failures repaired");
        }

        self.reports.send_replace(Arc::new(report.clone()));
    }
}

/// What one pass keeps for the next one.
struct Passes {
    reconciler: Reconciler,
    routers: Routers,
    kernel_vxlan: bool,
    /// `None` if the host's interfaces have to be read.
    built: Option<BuiltTopology>,
}

/// The last topology, with the inputs from which it was built.
struct BuiltTopology {
    topology: Arc<Topology>,
    underlay: Underlay,
    version: u64,
}

impl Passes {
    fn new(shared: &Shared, applied_states: watch::Sender<Option<DesiredState>>) -> Self {
        Self {
            reconciler: Reconciler::new(shared.user_plane.clone(), applied_states),
            routers: Routers::new(Pins::new(&shared.config.state_dir)),
            kernel_vxlan: underlay::supports_vxlan(),
            built: None,
        }
    }

    fn run(&mut self, shared: &Shared, cause: Cause) -> Report {
        match cause {
            Cause::Update => {}
            Cause::Notification => self.reconciler.forget_links(),
            Cause::Timer => self.reconciler.start_check(),
        }
        if cause != Cause::Update {
            self.built = None;
            self.routers.forget();
        }

        let desired = match self.desired_state(shared) {
            Ok(desired) => desired,
            Err(failure) => return Report::aborted(failure),
        };
        let topology = Arc::clone(&desired.topology);

        self.routers.release_unused(&topology);
        let mut report = self.reconciler.sync(desired.clone());
        self.routers.sync(&desired, &mut report);
        path_mtu::add_failures(&mut report, &topology);
        shared.topology.send_replace(Some(topology));
        report
    }

    /// Takes a snapshot of the description. The topology is built again only if it may differ.
    fn desired_state(&mut self, shared: &Shared) -> Result<DesiredState, DataPlaneFailure> {
        let underlay = match &self.built {
            Some(built) => built.underlay.clone(),
            None => Underlay::read(shared.config.addr, self.kernel_vxlan)
                .map_err(DataPlaneFailure::of_host)?,
        };
        let session = shared.seal_session();

        let state = shared.read_state();
        let version = state.topology_version();
        let topology = match self.built.take() {
            Some(built) if built.version == version && built.topology.seal_session == session => {
                built.topology
            }
            Some(_) | None => Arc::new(state.topology(underlay.clone(), session)),
        };

        self.built = Some(BuiltTopology {
            topology: Arc::clone(&topology),
            underlay,
            version,
        });
        Ok(DesiredState {
            topology,
            tables: state.tables(),
        })
    }
}

fn log_failure(failure: &DataPlaneFailure) {
    let error = &failure.reason;
    match &failure.object {
        FailedObject::Host | FailedObject::OtherProgram => {
            tracing::warn!(error, "data plane failure");
        }
        FailedObject::Network(network) => tracing::warn!(%network, error, "data plane failure"),
        FailedObject::Workload(workload) => tracing::warn!(%workload, error, "data plane failure"),
    }
}

/// Changes by other programs within this time are repaired by one pass.
const DEBOUNCE: Duration = Duration::from_millis(3);
/// Longer passes are logged: workloads wait for them, and clients are sent to workloads that have
/// ended.
const SLOW_PASS: Duration = Duration::from_secs(2);
/// The time between two searches for a jump of the host's clock, while no pass runs.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
