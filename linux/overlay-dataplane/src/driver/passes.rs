//! What happens in one pass, from the snapshot of the description to the report.

use std::sync::Arc;

use tokio::time::Instant;

use super::{Cause, Shared, reconciler::Reconciler};
use crate::{
    DataPlaneFailure, FailedObject, Report,
    connections::Departures,
    health::path_mtu,
    kernel::{
        link_indexes,
        port_history::PortHistory,
        tap::{Pins, Routers},
        underlay::KernelFeatures,
    },
    model::{
        topology::{DesiredState, Topology},
        underlay::Underlay,
    },
    state::check_bypass,
};

/// State carried from one pass to the next.
pub(super) struct Passes {
    pub(super) reconciler: Reconciler,
    routers: Routers,
    kernel: KernelFeatures,
    /// `None` if the host's interfaces have to be read.
    pub(super) built: Option<BuiltTopology>,
    /// Whether a pass has left much free memory behind.
    has_memory_to_release: bool,
}

/// The last topology, with the inputs from which it was built.
pub(super) struct BuiltTopology {
    pub(super) topology: Arc<Topology>,
    underlay: Underlay,
    version: u64,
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
            built: None,
            has_memory_to_release: false,
        }
    }

    #[expect(clippy::disallowed_methods, reason = "the closure takes no lock")]
    pub(super) fn run(&mut self, shared: &Shared, cause: Cause) -> Report {
        match cause {
            Cause::Update => {}
            Cause::ForeignRules => self.reconciler.distrust_rules(),
            Cause::Notification => self.reconciler.forget_links(),
            Cause::Timer => {
                self.reconciler.start_check();
                shared
                    .write_state()
                    .expire_probes(Instant::now().into_std());
            }
        }

        // Another program may also have changed the host's addresses or MTU, from which the
        // topology is built.
        if cause != Cause::Update {
            self.built = None;
        }
        if matches!(cause, Cause::Notification | Cause::Timer) {
            self.routers.forget();
        }

        let desired = match self.desired_state(shared) {
            Ok(desired) => desired,
            Err(failure) => return Report::aborted(failure),
        };
        let topology = Arc::clone(&desired.topology);
        self.has_memory_to_release |= topology.overlays.len() >= MANY_NETWORKS;

        // Work out what is leaving now, because `sync` replaces the applied state.
        let departures = Departures::between(self.reconciler.applied(), &desired);
        if let Some(applied) = self.reconciler.applied() {
            shared.settle_counters(applied, &desired);

            // Peers do not count, or every host of a large cluster would be busy whenever one comes or goes.
            let before = &applied.topology;
            if before.underlay != topology.underlay
                || before.seal_session != topology.seal_session
                || !before.workloads.keys().eq(topology.workloads.keys())
            {
                shared.pace.hurry();
            }
        }

        if shared.fast_path.start(&topology.underlay) {
            self.reconciler.anchor_fast_path();
        }

        self.routers.release_unused(&topology);
        let mut report = self.reconciler.sync(desired.clone());
        shared.fast_path.sync(&desired);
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
        report
    }

    /// Call this now and then. With many networks, a pass briefly takes more memory for their rules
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
        if link_indexes::lacks_only_tunnels(&desired.topology) {
            self.run(shared, Cause::Update);
        } else {
            self.reconciler.forward(&desired);
        }
    }

    /// Takes a snapshot of the description, rebuilding the topology only if its inputs may have
    /// changed.
    fn desired_state(&mut self, shared: &Shared) -> Result<DesiredState, DataPlaneFailure> {
        let underlay = match &self.built {
            Some(built) => built.underlay.clone(),
            None => Underlay {
                gro_port: shared.config.gro_port,
                ..Underlay::read(shared.config.addr, self.kernel)
                    .map_err(DataPlaneFailure::of_host)?
            },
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

/// A pass takes about 0.1 MB for each.
const MANY_NETWORKS: usize = 50;
