//! The public handle to a running data plane.

use std::{
    collections::BTreeMap,
    fs, io,
    panic::{AssertUnwindSafe, catch_unwind},
    path::PathBuf,
    sync::{Arc, PoisonError},
    thread,
    time::{Duration, SystemTime},
};

use ipnet::Ipv4Net;
use overlay_linux::netns::NetNs;
use tokio::sync::{mpsc, oneshot, watch};

use crate::{
    Config, Connections, DataPlaneFailure, DataPlaneStats, Description, Finding, HostId,
    ProbeAnnouncement, ProbeFlows, ReplaceError, Report, State, Tunnel, WorkloadId,
    WorkloadSettings, check_privileges,
    driver::{
        self, Request, Shared,
        lock::{LockError, NamespaceLock},
    },
    health::{
        cluster_view::{ClusterView, DefaultView},
        echo::EchoRequest,
    },
    kernel::{host, tap::Pins, underlay},
    log_context::LogContext,
    model::gateway::GatewayAddresses,
    pace::Pace,
    user_plane::seal_session::{SAVE_TIMEOUT, SealSession},
};
#[cfg(feature = "fast-path")]
use crate::{FastPathObstacle, FastPathStatus};

/// Configures this host's network to match a description of the cluster, and keeps it that way.
///
/// Only one data plane can run in a network namespace. Dropping it releases its threads and file
/// descriptors but leaves devices and rules in place, so workloads keep their connections while
/// your application restarts. DNS and encrypted networks pause in the meantime; set
/// [`Config::socket_hold_time`] to have their packets queued rather than dropped. To tear
/// everything down, call [`remove_all`](crate::remove_all).
///
/// ```no_run
/// use overlay_dataplane::{Config, DataPlane, Host, Network, Vni};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let addr = "192.0.2.1".parse()?;
/// let network = Network::new(Vni::new(4097)?, "10.0.1.0/24".parse()?);
///
/// let plane = DataPlane::start(Config::new("host-1", addr, "/var/lib/mine"))?;
/// plane.update(|state| {
///     state.set_host("host-1", Host::new(addr));
///     state.set_network("app", network)
/// })?;
/// plane.sync().await.check()?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct DataPlane {
    shared: Arc<Shared>,
    requests: mpsc::UnboundedSender<Request>,
    /// Closes when the driver thread exits.
    reports: watch::Receiver<Arc<Report>>,
    gateway: Ipv4Net,
}

/// Why a [`DataPlane`] did not start. Nothing in the kernel was changed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum StartError {
    /// The process has failed [`check_privileges`].
    #[error(transparent)]
    Privileges(io::Error),
    /// [`Config::state_dir`] is not usable.
    #[error("cannot create the directory {}: {error}", path.display())]
    StateDir { path: PathBuf, error: io::Error },
    /// Two data planes in one namespace would delete each other's devices. `pid` is 0 if the other
    /// process is in a PID namespace that this one cannot see.
    #[error(
        "another data plane is running in this network namespace (process {pid}); stop it first"
    )]
    AlreadyRunning { pid: i32 },
    /// `/proc` is not mounted, or the process has run out of threads or file descriptors.
    #[error("cannot start the data plane: {error}")]
    System { error: io::Error },
}

// `#[from]` would also make the error a source, although the message already includes it.
impl From<io::Error> for StartError {
    fn from(error: io::Error) -> Self {
        Self::System { error }
    }
}

impl DataPlane {
    /// Starts a data plane in the calling thread's network namespace. It changes nothing before the
    /// first [`update`](Self::update).
    ///
    /// # Errors
    ///
    /// Fails if the process lacks a [capability](check_privileges); if another data plane, run by root
    /// or the same user, still holds the namespace after 2 s; if the host's links and routes cannot be
    /// read; or if the state directory or the driver thread cannot be created.
    pub fn start(config: Config) -> Result<Self, StartError> {
        if !config.is_dry_run {
            check_privileges().map_err(StartError::Privileges)?;
        }

        // Lock first, because another data plane may be using the same state directory.
        let lock = (!config.is_dry_run).then(NamespaceLock::acquire);
        let lock = lock.transpose().map_err(|error| match error {
            LockError::Held { pid } => StartError::AlreadyRunning { pid },
            LockError::Io(error) => StartError::System { error },
        })?;

        if let Err(error) = fs::create_dir_all(&config.state_dir) {
            let path = config.state_dir;
            return Err(StartError::StateDir { path, error });
        }

        let gateway = host::gateway_network(config.gateway, &[])?;
        let routes = host::routes::within(gateway.into()).map_err(io::Error::other)?;
        let mut state = State::new(
            config.host.clone(),
            NetNs::current()?,
            underlay::supports_ipv6(),
            GatewayAddresses::new(gateway, &routes),
        );
        state.pins = Some(Pins::new(&config.state_dir));

        let seal_session = SealSession::load(&config.state_dir, config.trusts_clock);
        let (requests, pending_requests) = mpsc::unbounded_channel();
        let shared = Arc::new(Shared::new(
            config,
            state,
            seal_session,
            requests.downgrade(),
        ));
        let reports = match lock {
            Some(lock) => spawn_driver(Arc::clone(&shared), pending_requests, lock)?,
            None => spawn_dry_run(pending_requests)?,
        };

        Ok(Self {
            shared,
            requests,
            reports,
            gateway,
        })
    }

    /// Edits the description and returns the result of `change`.
    ///
    /// All edits made in one call take effect together: immediately in DNS, and within milliseconds
    /// in the kernel. Use [`sync`](Self::sync) to wait for the kernel. Nothing is rolled back if
    /// `change` returns early with an error; use [`replace`](Self::replace) if you need all or
    /// nothing.
    ///
    /// Anything left behind by a previous data plane is removed unless it is described, so the
    /// first update after a restart must be complete. If that is not possible, set
    /// [`Config::is_paused`].
    ///
    /// `change` runs under a lock: it holds up DNS queries and must not call back into this data plane.
    pub fn update<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
        let mut state = self.shared.write_state();
        let result = change(&mut state);
        state.finish_update();
        drop(state);

        self.shared.notify_described();
        result
    }

    /// Replaces the whole description atomically.
    ///
    /// The new state depends only on `description`, not on what came before. Kernel objects that do
    /// not change are left alone, so repeating a call is harmless. The cost is proportional to the
    /// size of the description and DNS queries wait for it, so prefer [`update`](Self::update) for
    /// frequent changes in a large cluster.
    ///
    /// # Errors
    ///
    /// Fails, changing nothing, if a `set_` method of [`State`] would reject one of the objects or
    /// if two objects conflict. A policy that [cannot be enforced](crate::check_policy) is an error only
    /// for a workload that is not connected yet.
    pub fn replace(&self, description: Description) -> Result<(), ReplaceError> {
        let mut state = self.shared.write_state();
        let replacement = state.replaced_by(description)?;
        let previous = std::mem::replace(&mut *state, replacement);

        // Freeing a large state takes a while, so release the lock first.
        drop(state);
        self.shared.notify_described();
        drop(previous);
        Ok(())
    }

    /// Reads the description. `query` must not call back into this data plane.
    pub fn read<R>(&self, query: impl FnOnce(&State) -> R) -> R {
        query(&self.shared.read_state())
    }

    /// Waits until all previous updates have been applied to the kernel, and reports any that failed.
    ///
    /// On a paused data plane, this waits for [`resume`](Self::resume). If the data plane has
    /// stopped or has never been updated, the report contains a failure.
    pub async fn sync(&self) -> Arc<Report> {
        let (reply, report) = oneshot::channel();

        // If the driver has exited, the failed send drops `reply`, which ends the wait below.
        let _ = self.requests.send(Request::Sync(reply));

        report.await.unwrap_or_else(|_| {
            let failure = DataPlaneFailure::of_host("the data plane has stopped");
            Arc::new(Report::aborted(failure))
        })
    }

    /// Returns a workload's MTU, gateways, DNS server and links. They are available once the workload has
    /// been described and a subsequent [`sync`](Self::sync) has returned.
    #[must_use]
    pub fn settings(&self, workload: impl Into<WorkloadId>) -> Option<WorkloadSettings> {
        let topology = self.shared.topology.borrow();
        topology.as_ref()?.settings(&workload.into())
    }

    /// Subscribes to the current report, which changes whenever a failure appears or is repaired,
    /// or the [`profile`](Report::profile) changes.
    #[must_use]
    pub fn reports(&self) -> watch::Receiver<Arc<Report>> {
        self.reports.clone()
    }

    /// Returns the socket keeper's first error, if it has had one. After such an error, sockets may
    /// not [stay open](Config::socket_hold_time) across a restart.
    #[must_use]
    pub fn keeper_failure(&self) -> Option<String> {
        self.shared.keeper_failure.reason()
    }

    /// Sends one echo through the tunnel to `host`, and returns its round-trip time. The remote kernel
    /// replies even if its data plane is paused or has exited, but not after a reboot. This waits
    /// forever for an echo that is lost, so the caller needs a timeout.
    ///
    /// Returns `None` if the probe cannot be made, either because this data plane has not
    /// configured the kernel yet or because one of the hosts has no address in the ingress
    /// network or no VXLAN in its kernel.
    pub async fn echo(&self, host: impl Into<HostId>) -> Option<Duration> {
        let sent = tokio::time::Instant::now();
        let (reply, answer) = oneshot::channel();
        let request = EchoRequest {
            host: host.into(),
            reply,
        };

        let requests = self.shared.echo_requests.borrow().clone()?;
        requests.send(request).ok()?;
        answer.await.ok()?;
        Some(sent.elapsed())
    }

    /// The current problems of this host and its tunnels, each with a remedy. Empty if there are none.
    ///
    /// The data plane checks in the background for firewall rules and sysctls that drop its traffic,
    /// full conntrack and neighbour tables, the limit of open files, and tunnels that are blocked,
    /// lose packets or have a small path MTU. A problem of the host appears within about 10 s, and one of
    /// a tunnel in use within about 30 s. An unused tunnel is only watched for a complete outage, unless you
    /// [ask for more](Pace::hurry_for). Each finding ends with its cause.
    /// This call only formats the latest results; see also [`pace`](Self::pace).
    ///
    /// Failures to configure the kernel appear in [`reports`](Self::reports) instead.
    #[must_use]
    pub fn findings(&self) -> Vec<Finding> {
        self.findings_with(&DefaultView)
    }

    /// Like [`findings`](Self::findings), but with what your control plane knows: names instead of
    /// ids, the ports that it needs itself, and which hosts are running.
    #[must_use]
    pub fn findings_with(&self, view: &impl ClusterView) -> Vec<Finding> {
        // Work on copies, so that no lock is held while the caller's `view` runs.
        let host_problems = Arc::clone(&self.shared.host_problems.borrow());
        let tunnel_checks = self.shared.tunnel_checks.borrow().clone();
        let topology = self.shared.topology.borrow().clone();

        let mut findings = host_problems.explain(&self.shared.config.host, view);
        if let Some(topology) = topology {
            findings.extend(tunnel_checks.explain(&self.tunnels(), &topology, view));
        }
        findings
    }

    /// The pace of the background checks, which your own checks can share.
    #[must_use]
    pub fn pace(&self) -> &Pace {
        &self.shared.pace
    }

    /// What the probes show about the tunnels to the other hosts that are not down.
    ///
    /// A tunnel is checked as soon as it loses traffic, and otherwise only while the [pace](Self::pace) is
    /// quick, so the results of an unused one can be old.
    #[must_use]
    pub fn tunnels(&self) -> BTreeMap<HostId, Tunnel> {
        self.shared.tunnels_by_host()
    }

    /// The bytes that this host has sent through the tunnel to each other host, in all networks.
    /// Each call reads the kernel's counters.
    ///
    /// The counts exclude probes and include tunnel headers, counted once for a packet that is
    /// segmented later. A counter restarts at 0 after a reboot or when the peer's VTEP changes.
    ///
    /// # Errors
    ///
    /// The counters cannot be read.
    pub fn sent_bytes(&self) -> io::Result<BTreeMap<HostId, u64>> {
        let Some(topology) = self.shared.topology.borrow().clone() else {
            return Ok(BTreeMap::new());
        };
        self.shared.tunnel_traffic.sent_bytes(&topology)
    }

    /// The connections that this host has seen since the data plane started: those to its workloads,
    /// those from its workloads to the outside, and those that entered at its published ports. Add up
    /// the lists of all hosts to get a map of the cluster.
    ///
    /// It reads the kernel's counters in every namespace, so it blocks for about 0.1 ms per workload.
    /// An entry is forgotten 25 hours after its last connection. Up to a minute of connections is
    /// lost when their server is removed.
    #[must_use]
    pub fn connections(&self) -> Vec<Connections> {
        self.shared.read_connections()
    }

    /// Leaves these flows out of [`connections`](Self::connections) until the result is dropped. Policies still
    /// apply to them. Call this on every host that they pass, and wait for [`sync`](Self::sync) before you send,
    /// and again before you release their ports.
    ///
    /// The data plane's own probes need no announcement, because they never reach a workload.
    pub fn announce_probes(&self, flows: ProbeFlows) -> ProbeAnnouncement {
        ProbeAnnouncement::start(&self.shared, flows)
    }

    /// Whether the [fast path](crate::FastPath) is active or why not, and how many packets it has carried.
    #[must_use]
    #[cfg(feature = "fast-path")]
    pub fn fast_path(&self) -> FastPathStatus {
        if self.shared.config.is_dry_run {
            return FastPathStatus {
                obstacle: Some(FastPathObstacle::Off),
                ..FastPathStatus::default()
            };
        }
        self.shared.fast_path.status()
    }

    /// Starts serving DNS and forwarding user-space networks while the data plane is still
    /// [paused](Config::is_paused). The kernel is not touched, unless such a network has workloads but
    /// no tunnel device, as after an upgrade from 0.3. The description is then applied, if it has all the
    /// workloads that are connected.
    ///
    /// Call this after a restart, as soon as you have restored the previous description. If you
    /// call it sooner, queued DNS queries are told that their names do not exist.
    pub fn serve(&self) {
        let _ = self.requests.send(Request::Serve);
    }

    /// Declares the description complete, so that a [paused](Config::is_paused) data plane starts
    /// applying it.
    pub fn resume(&self) {
        let _ = self.requests.send(Request::Resume);
    }

    /// Starts a new nonce session for encrypted networks, based on a clock that you trust.
    ///
    /// If hosts can be restored from memory snapshots, call this whenever the host connects to your
    /// control plane. A restored host would otherwise reuse nonces until its clock is corrected.
    /// The call writes a file and blocks for at most 100 ms waiting for the disk.
    pub fn set_cluster_time(&self, time: SystemTime) {
        let seal_session = self.shared.seal_session.lock();
        seal_session
            .unwrap_or_else(PoisonError::into_inner)
            .begin(time, SAVE_TIMEOUT);
        self.shared.changed.notify_one();
    }

    /// The address and subnet of the gateway bridge.
    #[must_use]
    pub const fn gateway_network(&self) -> Ipv4Net {
        self.gateway
    }

    /// Returns counts of DNS queries by outcome and of dropped packets by reason. Must be called
    /// from the network namespace in which the data plane was started.
    #[must_use]
    pub fn stats(&self) -> DataPlaneStats {
        let user_plane = self.shared.user_plane.stats();
        self.shared.counters.read(user_plane.as_ref())
    }

    /// Stops the data plane and waits until it has finished changing the kernel and has closed or
    /// handed over its sockets. Dropping the handle does the same without waiting.
    pub async fn stop(&self) {
        let _ = self.requests.send(Request::Stop);

        // The channel closes only after the driver thread has released everything.
        let mut reports = self.reports();
        while reports.changed().await.is_ok() {}
    }
}

/// Runs the driver on a dedicated thread and runtime, so that its work never delays the caller's
/// timers and all its threads inherit the caller's network namespace.
fn spawn_driver(
    shared: Arc<Shared>,
    requests: mpsc::UnboundedReceiver<Request>,
    lock: NamespaceLock,
) -> io::Result<watch::Receiver<Arc<Report>>> {
    let log = LogContext::current();
    let mut builder = tokio::runtime::Builder::new_current_thread();
    log.clone().install(&mut builder);
    let runtime = builder.enable_all().thread_name(THREAD_NAME).build()?;
    let (report_sender, reports) = watch::channel(Arc::default());

    let thread = thread::Builder::new().name(THREAD_NAME.to_owned());
    thread.spawn(move || {
        let _log = log.enter();
        let driver = driver::run(Arc::clone(&shared), requests, &report_sender, &lock);

        // Report a panic, or the last report would keep saying that all is well.
        if catch_unwind(AssertUnwindSafe(|| runtime.block_on(driver))).is_err() {
            let failure = DataPlaneFailure::of_host("the data plane has panicked and stopped");
            report_sender.send_replace(Arc::new(Report::aborted(failure)));
        }

        // `stop` returns as soon as the sender is dropped, so drop it last.
        drop(runtime);
        shared.user_plane.stop();

        // The host may be about to reboot, with rules that were saved after the last check.
        crate::health::host::repair_saved_firewall();
        drop(lock);
        drop(report_sender);
    })?;

    Ok(reports)
}

/// Answers the handle's requests in place of the driver, which is the only part that changes the kernel.
fn spawn_dry_run(
    mut requests: mpsc::UnboundedReceiver<Request>,
) -> io::Result<watch::Receiver<Arc<Report>>> {
    let (report_sender, reports) = watch::channel(Arc::default());

    let thread = thread::Builder::new().name(THREAD_NAME.to_owned());
    thread.spawn(move || {
        while let Some(request) = requests.blocking_recv() {
            match request {
                Request::Sync(reply) => drop(reply.send(Arc::default())),
                Request::Serve | Request::Resume => {}
                Request::Stop => break,
            }
        }
        drop(report_sender);
    })?;

    Ok(reports)
}

const THREAD_NAME: &str = "dataplane";
