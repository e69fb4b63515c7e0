//! What happens in one pass, from the snapshot of the description to the report.

use std::sync::Arc;

use tokio::time::Instant;

use super::{Cause, Shared, reconciler::Reconciler};
use crate::{
    DataPlaneFailure, FailedObject, NetworkId, Report,
    connections::Departures,
    health::path_mtu,
    kernel::{
        host::routes::RouteCache,
        links,
        port_history::PortHistory,
        tap::{Pins, Routers},
        underlay::{KernelFeatures, reverse_path_filters},
    },
    model::{
        topology::{DesiredState, LocalWorkload, Topology},
        underlay::Underlay,
    },
    state::{TopologyBuilder, check_bypass},
};

/// State carried from one pass to the next.
pub(super) struct Passes {
    pub(super) reconciler: Reconciler,
    routers: Routers,
    kernel: KernelFeatures,
    /// `None` if the host's interfaces have to be read.
    underlay: Option<Underlay>,
    host_routes: RouteCache,
    pub(super) topologies: TopologyBuilder,
    /// The report of the last pass, if another one for the same description would have nothing to retry.
    settled: Option<Report>,
    /// Whether the last pass has changed a workload or network of this host.
    pub(super) has_changed_own_objects: bool,
    /// Whether a pass has left much free memory behind.
    has_memory_to_release: bool,
}

impl Passes {
    pub(super) fn new(shared: &Shared) -> Self {
        Self {
            reconciler: Reconciler::new(
                shared.user_plane.clone(),
                Arc::clone(&shared.stale_flows),
                PortHistory::new(&shared.config.state_dir),
            ),
            routers: Routers::new(Pins::new(&shared.config.state_dir)),
            kernel: KernelFeatures::probe(),
            underlay: None,
            host_routes: RouteCache::default(),
            topologies: TopologyBuilder::default(),
            settled: None,
            has_changed_own_objects: false,
            has_memory_to_release: false,
        }
    }

    /// The report of a pass that can be skipped, because the kernel already matches the description.
    pub(super) fn report_if_current(&self, shared: &Shared) -> Option<Report> {
        let (report, applied) = self.settled.as_ref().zip(self.reconciler.applied())?;
        let has_same_session = applied.topology.seal_session == shared.seal_session();

        let state = shared.read_state();
        let is_current = has_same_session
            && self.topologies.is_current(&state)
            && state.tables() == applied.tables;
        is_current.then(|| report.without_changes())
    }

    #[expect(clippy::disallowed_methods, reason = "the closure takes no lock")]
    pub(super) fn run(&mut self, shared: &Shared, cause: Cause) -> Report {
        self.settled = None;
        match cause {
            Cause::Update => {}
            Cause::ForeignRules => self.reconciler.distrust_rules(),
            Cause::Notification => self.reconciler.forget_links(),
            Cause::Timer => {
                self.reconciler.start_check();
                self.topologies.forget();
                shared
                    .write_state()
                    .expire_probes(Instant::now().into_std());
            }
        }

        // Another program may also have changed the host's addresses or MTU, from which the
        // topology is built.
        if matches!(cause, Cause::Notification | Cause::Timer) {
            self.underlay = None;
            self.routers.forget();
        }
        if cause == Cause::ForeignRules
            && let Some(underlay) = &mut self.underlay
        {
            underlay.reverse_path_filters = reverse_path_filters();
        }

        let desired = match self.desired_state(shared) {
            Ok(desired) => desired,
            Err(failure) => return Report::aborted(failure),
        };
        let topology = Arc::clone(&desired.topology);
        self.has_memory_to_release |=
            cause != Cause::Update && topology.overlays.len() >= MANY_NETWORKS;

        // Work out what is leaving now, because `sync` replaces the applied state.
        let departures = Departures::between(self.reconciler.applied(), &desired);
        if let Some(applied) = self.reconciler.applied() {
            shared.settle_counters(applied, &desired);
            let changes = topology.changes_since(&applied.topology);
            self.has_changed_own_objects =
                !changes.namespaces.is_empty() || !changes.overlays.is_empty();

            if calls_for_probes(&applied.topology, &topology) {
                shared.pace.hurry();
            }
        }

        if shared.fast_path.start(&topology.underlay) {
            self.reconciler.anchor_fast_path();
        }

        self.routers.release_unused(&topology);
        let mut report = self.reconciler.sync(desired.clone());
        shared
            .fast_path
            .sync(&desired, self.reconciler.links().indexes());
        if let Some(departures) = departures
            && let Some(nft) = self.reconciler.host_socket()
        {
            shared.retire_counters(nft, &departures, &topology);
        }

        self.routers.sync(&desired, &mut report);
        path_mtu::add_failures(&mut report, &topology);
        report.find_gateway_conflicts(&topology);
        self.handle_other_networks(shared, &mut report);

        // Wake the subscribers only if the topology differs, since most passes change only
        // endpoints.
        shared.topology.send_if_modified(|published| {
            published.replace(Arc::clone(&topology)) != Some(topology)
        });
        self.settled = report.is_complete().then(|| report.clone());
        report
    }

    /// See [`Reconciler::can_skip_check`]. If some namespaces have changed, this asks for a pass that reads only those.
    pub(super) fn can_skip_check(&mut self, shared: &Shared) -> bool {
        if !self.reconciler.can_skip_check(&shared.pace) {
            return false;
        }

        let changed = self.reconciler.namespaces().pending();
        if !changed.is_empty() {
            self.routers.forget_in(changed);
            self.settled = None;
            shared.changed.notify_one();
        }
        true
    }

    /// Call this now and then. With many networks, a whole comparison briefly takes more memory for their rules
    /// than the data plane needs otherwise.
    pub(super) fn release_memory(&mut self) {
        if std::mem::take(&mut self.has_memory_to_release) {
            overlay_linux::malloc::release_free_memory();
        }
    }

    /// A container engine can connect a namespace to its own networks at any time.
    fn handle_other_networks(&self, shared: &Shared, report: &mut Report) {
        for (namespace, others) in self.reconciler.namespaces().other_networks() {
            if others.has_docker_dns && shared.write_state().add_docker_dns(&namespace.netns) {
                shared.changed.notify_one();
            }

            for workload in &namespace.workloads {
                let checked = check_bypass(others, &workload.access)
                    .and_then(|()| check_bypass(others, &workload.audited_access));
                if let Err(error) = checked {
                    report.add_failure(FailedObject::Policy(workload.id.clone()), error);
                }
            }
        }
    }

    /// Forwards packets without changing the kernel, unless that lacks the tunnels for it.
    pub(super) fn forward(&mut self, shared: &Shared) {
        let Ok(desired) = self.desired_state(shared) else {
            return;
        };

        // A node may stay paused for long, as a locked manager does.
        if links::lacks_only_tunnels(&desired.topology) {
            self.run(shared, Cause::Update);
        } else {
            self.reconciler.forward(&desired);
        }
    }

    /// Takes a snapshot of the description.
    fn desired_state(&mut self, shared: &Shared) -> Result<DesiredState, DataPlaneFailure> {
        let underlay = match self.underlay.take() {
            Some(underlay) => underlay,
            None => Underlay {
                gro_port: shared.config.gro_port,
                ..Underlay::read(shared.config.addr, self.kernel, &mut self.host_routes)
                    .map_err(DataPlaneFailure::of_host)?
            },
        };
        self.underlay = Some(underlay.clone());
        let session = shared.seal_session();

        let state = shared.read_state();
        Ok(DesiredState {
            topology: self.topologies.build(&state, underlay, session),
            tables: state.tables(),
        })
    }
}

/// Whether a change gives the checks something new to probe. Peers do not count, or every host of a large cluster
/// would be busy whenever one comes or goes. Neither does a workload that no other machine can reach.
fn calls_for_probes(before: &Topology, after: &Topology) -> bool {
    let is_reachable = |topology: &Topology, workload: &LocalWorkload| {
        workload.has_published_ports()
            || topology
                .interfaces(workload)
                .any(|link| link.network.has_tunnel)
    };
    let has_tunnel = |topology: &Topology, id: &NetworkId| {
        topology
            .overlays
            .get(id)
            .is_some_and(|network| network.has_tunnel)
    };
    let changed_networks = after.overlays.changed_keys(&before.overlays);

    before.underlay != after.underlay
        || before.seal_session != after.seal_session
        || after
            .removed_workloads(before)
            .any(|workload| is_reachable(before, workload))
        || before
            .removed_workloads(after)
            .any(|workload| is_reachable(after, workload))
        || changed_networks
            .into_iter()
            .any(|id| has_tunnel(after, id) && !has_tunnel(before, id))
}

/// A pass takes about 0.1 MB for each.
const MANY_NETWORKS: usize = 50;
