//! Runs passes of the data plane: after changes, on request and periodically.

use std::{
    collections::BTreeSet,
    future::pending,
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use overlay_linux::{
    link::Interface,
    nft::Nft,
    notifications::{Changes, Notifications},
};
use tokio::{
    io::{Interest, unix::AsyncFd},
    sync::{Notify, mpsc, oneshot, watch},
    task::{AbortHandle, spawn_blocking},
    time::{sleep, sleep_until},
};

use crate::clock;

use super::{
    desired_state::{DesiredState, OverlayEndpoints},
    published_ports::PortChanges,
    reconciler::{AppliedState, Reconciler},
    repair_budget::RepairBudget,
    report::{DataPlaneFailure, FailedObject, SyncReport},
    stale_flows::{self, StaleFlows},
    user_plane::{self, UserPlaneHandle},
};

/// The running data plane of a node.
#[derive(Debug)]
pub(crate) struct DataPlane {
    requests: mpsc::UnboundedSender<oneshot::Sender<Arc<SyncReport>>>,
    changed: Arc<Notify>,
    endpoints_changed: Arc<Notify>,
    enabled: watch::Sender<bool>,
    reports: watch::Receiver<Arc<SyncReport>>,
    user_plane: UserPlaneHandle,
    /// Closed when the last pass has ended.
    applied_states: watch::Receiver<AppliedState>,
    task: AbortHandle,
}

/// The input for changes without a pass.
#[derive(Debug, Default)]
pub(crate) struct EndpointUpdate {
    /// The published ports that have changed since the last update or desired state.
    pub(crate) ports: PortChanges,
    /// `None` if the worker has stopped.
    pub(crate) overlays: Option<OverlayEndpoints>,
}

/// Changes and requests within this time are served by one pass.
const CHANGE_DEBOUNCE: Duration = Duration::from_millis(3);
/// Time after a pass that changed something until the next one: other programs may have changed
/// something during the first one.
const CONFIRMATION_DELAY: Duration = Duration::from_millis(200);
/// Passes that take longer are logged: tasks wait for them, and clients are sent to tasks that have
/// ended.
const SLOW_PASS: Duration = Duration::from_secs(2);

impl DataPlane {
    /// Starts the data plane. The first pass waits for [`enable`](Self::enable); later ones follow
    /// at the latest after `interval`. `desired_state` gets the host's own interfaces.
    pub(crate) fn start(
        desired_state: impl Fn(&[Interface]) -> Result<DesiredState, DataPlaneFailure>
        + Send
        + Sync
        + 'static,
        endpoint_changes: impl Fn() -> EndpointUpdate + Send + Sync + 'static,
        interval: Duration,
    ) -> Self {
        let (requests, pending_requests) = mpsc::unbounded_channel();
        let (report_sender, reports) = watch::channel(Arc::default());
        let (enabled, mut is_enabled) = watch::channel(false);
        let (changed, user_plane) = (Arc::new(Notify::new()), UserPlaneHandle::default());
        let (state_sender, applied_states) = watch::channel(AppliedState::default());
        let endpoints_changed = Arc::new(Notify::new());
        let passes = Passes {
            desired_state: Arc::new(desired_state),
            endpoint_changes: Box::new(endpoint_changes),
            requests: pending_requests,
            changed: Arc::clone(&changed),
            endpoints_changed: Arc::clone(&endpoints_changed),
            reports: report_sender,
            user_plane: user_plane.clone(),
            applied_states: state_sender,
            interval,
        };
        let task = tokio::spawn(async move {
            if is_enabled.wait_for(|enabled| *enabled).await.is_ok() {
                passes.run().await;
            }
        });
        let task = task.abort_handle();
        Self {
            requests,
            changed,
            endpoints_changed,
            enabled,
            reports,
            user_plane,
            applied_states,
            task,
        }
    }

    /// Allows passes. Call it when the desired state is complete: a restarted daemon would
    /// otherwise remove what it does not know yet.
    pub(crate) fn enable(&self) {
        self.enabled.send_replace(true);
    }

    /// Waits until [`enable`](Self::enable) has been called.
    pub(crate) async fn wait_until_enabled(&self) {
        let _ = self.enabled.subscribe().wait_for(|enabled| *enabled).await;
    }

    /// Starts a pass soon, because the desired state may have changed.
    pub(crate) fn notify_changed(&self) {
        self.changed.notify_one();
    }

    /// Applies changed endpoints soon, without a pass if possible.
    pub(crate) fn notify_endpoints_changed(&self) {
        self.endpoints_changed.notify_one();
    }

    /// Waits for a pass that starts after this call; forever if the data plane stops first.
    pub(crate) async fn sync(&self) -> Arc<SyncReport> {
        let (sender, receiver) = oneshot::channel();
        let _ = self.requests.send(sender);
        match receiver.await {
            Ok(report) => report,
            Err(_) => pending().await,
        }
    }

    /// The reports of all passes; the receiver holds the last one.
    pub(crate) fn reports(&self) -> watch::Receiver<Arc<SyncReport>> {
        self.reports.clone()
    }

    /// Counters of the user-space data plane by name; empty if it does not run.
    pub(crate) fn counters(&self) -> Vec<(String, u64)> {
        self.user_plane
            .stats()
            .iter()
            .flat_map(user_plane::counters)
            .collect()
    }

    /// Ends the passes and the user-space data plane. The kernel's state stays. Waits for a pass
    /// that is running.
    pub(crate) async fn stop(&self) {
        self.task.abort();
        self.user_plane.stop();
        let mut applied_states = self.applied_states.clone();
        while applied_states.changed().await.is_ok() {}
    }
}

struct Passes<F> {
    desired_state: Arc<F>,
    endpoint_changes: Box<dyn Fn() -> EndpointUpdate + Send + Sync>,
    requests: mpsc::UnboundedReceiver<oneshot::Sender<Arc<SyncReport>>>,
    changed: Arc<Notify>,
    endpoints_changed: Arc<Notify>,
    reports: watch::Sender<Arc<SyncReport>>,
    user_plane: UserPlaneHandle,
    applied_states: watch::Sender<AppliedState>,
    interval: Duration,
}

impl<F: Fn(&[Interface]) -> Result<DesiredState, DataPlaneFailure> + Send + Sync + 'static>
    Passes<F>
{
    async fn run(mut self) {
        tokio::spawn(stale_flows::run(self.applied_states.subscribe()));
        let mut reconciler = None;
        let mut kernel = KernelChanges::subscribe();
        let mut next_check = clock::instant() + self.interval;
        loop {
            let mut waiting = Vec::new();
            let reason = tokio::select! {
                () = self.endpoints_changed.notified() => Reason::Endpoints,
                request = self.requests.recv() => {
                    waiting.extend(request);
                    Reason::Change
                }
                () = self.changed.notified() => Reason::Change,
                () = kernel.changed() => Reason::Repair,
                () = sleep_until(next_check.into()) => Reason::Check,
            };
            if reason != Reason::Endpoints {
                sleep(CHANGE_DEBOUNCE).await;
            }
            // Published ports come first: clients are sent to tasks that have ended.
            let is_updated = self.update_endpoints(&mut reconciler, reason).await;
            kernel.ignore_own_changes(reconciler.as_mut(), Duration::ZERO);
            if is_updated && reason == Reason::Endpoints {
                continue;
            }
            while let Ok(request) = self.requests.try_recv() {
                waiting.push(request);
            }
            if matches!(reason, Reason::Repair | Reason::Check) {
                kernel.confirmation = None; // this pass handles all changes up to now
            }
            let start = clock::instant();
            let report = Arc::new(self.pass(&mut reconciler, reason).await);
            let elapsed = start.elapsed();
            if reason == Reason::Check {
                next_check = clock::instant() + self.interval;
            }
            if reason == Reason::Repair {
                kernel.budget.spend(clock::instant(), elapsed);
            }
            if report.steps > 0 {
                kernel.ignore_own_changes(reconciler.as_mut(), CONFIRMATION_DELAY);
            }
            if elapsed > SLOW_PASS {
                tracing::warn!(
                    ?elapsed,
                    steps = report.steps,
                    "data plane changes are slow"
                );
            }
            log_report(&report, &self.reports.borrow());
            self.reports.send_replace(Arc::clone(&report));
            for request in waiting {
                let _ = request.send(Arc::clone(&report)); // fails if the caller has been cancelled
            }
        }
    }

    /// Changes published ports, and overlay networks unless a pass follows. Returns false if a pass
    /// is necessary.
    async fn update_endpoints(&self, reconciler: &mut Option<Reconciler>, reason: Reason) -> bool {
        let Some(mut present) = reconciler.take() else {
            return false;
        };
        let EndpointUpdate { ports, overlays } = (self.endpoint_changes)();
        let overlays = overlays.filter(|_| reason == Reason::Endpoints);
        let update = spawn_blocking(move || {
            let updated = present.update_ports(ports)
                && overlays.is_none_or(|overlays| present.update_overlays(overlays));
            (present, updated)
        });
        let Ok((present, updated)) = update.await else {
            return false;
        };
        *reconciler = Some(present);
        updated
    }

    async fn pass(&self, reconciler: &mut Option<Reconciler>, reason: Reason) -> SyncReport {
        let desired_state = Arc::clone(&self.desired_state);
        let mut present = reconciler.take().unwrap_or_else(|| {
            Reconciler::new(self.user_plane.clone(), self.applied_states.clone())
        });
        let pass = spawn_blocking(move || {
            match reason {
                Reason::Endpoints | Reason::Change => {}
                Reason::Repair => present.forget_links(),
                Reason::Check => present.forget_all(),
            }
            let state = present
                .host_interfaces()
                .map_err(DataPlaneFailure::of_node)
                .and_then(&*desired_state);
            let report = state.map(|state| present.sync(state));
            (present, report)
        });
        let failure = match pass.await {
            Ok((present, report)) => {
                *reconciler = Some(present);
                match report {
                    Ok(report) => return report,
                    Err(failure) => failure,
                }
            }
            Err(error) => DataPlaneFailure::of_node(format!("the pass ended early: {error}")),
        };
        // Nothing was changed.
        SyncReport {
            failures: vec![failure],
            is_aborted: true,
            ..SyncReport::default()
        }
    }
}

/// Why the data plane does something.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Reason {
    /// Only endpoints have changed.
    Endpoints,
    /// The desired state may have changed.
    Change,
    /// Another program may have changed the kernel's state.
    Repair,
    /// It is time for the regular check.
    Check,
}

/// Changes of links, addresses, routes and nf_tables by any program.
struct KernelChanges {
    /// `None`: the kernel refused the subscription, and only the periodic passes remain.
    notifications: Option<AsyncFd<Notifications>>,
    /// When the last own changes have to be confirmed.
    confirmation: Option<Instant>,
    budget: RepairBudget,
}

impl KernelChanges {
    fn subscribe() -> Self {
        #[expect(
            deprecated,
            reason = "`register` is unsafe; the descriptor stays open as long as the `Notifications`"
        )]
        let notifications = Notifications::open().and_then(AsyncFd::new);
        if let Err(error) = &notifications {
            tracing::warn!(%error, "changes by other programs are only noticed periodically");
        }
        Self {
            notifications: notifications.ok(),
            confirmation: None,
            budget: RepairBudget::default(),
        }
    }

    /// Waits until there are changes, and until the budget permits a pass.
    async fn changed(&self) {
        let notified = async {
            match &self.notifications {
                Some(notifications) => drop(notifications.readable().await),
                None => pending().await,
            }
        };
        let confirmation = async {
            match self.confirmation {
                Some(time) => sleep_until(time.into()).await,
                None => pending().await,
            }
        };
        tokio::select! {
            () = notified => {}
            () = confirmation => {}
        }
        sleep(self.budget.delay(clock::instant())).await;
    }

    /// Returns what the discarded notifications are about.
    fn discard_notifications(&self) -> Changes {
        let Some(notifications) = &self.notifications else {
            return Changes::default();
        };
        let changes = notifications.get_ref().drain().unwrap_or_default();
        // Waits for the next one.
        let _ = notifications.try_io(Interest::READABLE, |_| {
            Err::<(), _>(io::ErrorKind::WouldBlock.into())
        });
        changes
    }

    /// Discards the notifications about own changes. If some may be about changes by other
    /// programs, a pass follows after `delay`.
    fn ignore_own_changes(&mut self, reconciler: Option<&mut Reconciler>, delay: Duration) {
        let Changes {
            links,
            addresses,
            routes,
            nftables,
        } = self.discard_notifications();
        if links
            || addresses
            || routes
            || nftables && !reconciler.is_some_and(Reconciler::rules_are_unchanged)
        {
            self.confirmation.get_or_insert(clock::instant() + delay);
        }
    }
}

/// Logs changes, and each failure once until it is repaired.
fn log_report(report: &SyncReport, previous: &SyncReport) {
    if report.steps > 0 {
        tracing::debug!(steps = report.steps, "data plane changed");
    }
    for failure in report
        .failures
        .iter()
        .filter(|failure| !previous.failures.contains(failure))
    {
        let error = &failure.reason;
        match failure.object {
            FailedObject::Node | FailedObject::OtherProgram => {
                tracing::warn!(error, "data plane failure")
            }
            FailedObject::Network(network) => tracing::warn!(%network, error, "data plane failure"),
            FailedObject::Task(task) => tracing::warn!(%task, error, "data plane failure"),
        }
    }
    if report.failures.is_empty() && !previous.failures.is_empty() {
        tracing::info!("data plane failures repaired");
    }
}

/// Removes everything that belongs to the swarm from the node's namespace, after the node has left
/// it.
pub(crate) fn remove_everything() -> Vec<DataPlaneFailure> {
    let mut reconciler = Reconciler::new(UserPlaneHandle::default(), watch::Sender::default());
    let mut failures = reconciler.sync(DesiredState::default()).failures;
    StaleFlows::default().delete(&AppliedState::default(), &BTreeSet::new());
    if let Ok(mut nft) = Nft::open()
        && let Err(error) = nft.clear()
    {
        failures.push(DataPlaneFailure::of_node(error));
    }
    failures
}
