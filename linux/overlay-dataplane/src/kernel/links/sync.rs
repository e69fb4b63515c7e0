//! Applies the desired links, incrementally where possible.

use std::mem;

use overlay_linux::link::{self, Change, Desired, Link, LinkError, Netlink, Op};

use super::{RouteClaims, gateway, offloads, overlays::add_remote_endpoints};
use crate::{
    DataPlaneFailure, FailedObject, Report,
    kernel::{
        link_indexes::LinkIndexes,
        netlink::{open_netlink, ownership},
    },
    model::{
        link_names::{
            FAST_PATH_ANCHOR, GATEWAY_BRIDGE, gateway_link_name, guest_link_name, name,
            overlay_link_name, port_name, tunnel_name,
        },
        topology::{DesiredState, LocalNamespace, Topology},
        touched::Touched,
    },
};

/// The links in the host's namespace, cached so that most passes need not read them.
#[derive(Debug, Default)]
pub(crate) struct HostLinks {
    /// Whether to keep the [`FAST_PATH_ANCHOR`].
    pub(crate) has_fast_path: bool,
    netlink: Option<Netlink>,
    /// `None` if the kernel has to be read.
    applied: Option<AppliedLinks>,
    indexes: LinkIndexes,
}

#[derive(Debug)]
struct AppliedLinks {
    state: DesiredState,
    claims: RouteClaims,
    has_fast_path: bool,
    /// The workloads whose links could not be set up. To avoid slowing down every update, they are
    /// retried only when they change or the kernel is next read.
    failures: Vec<DataPlaneFailure>,
}

/// How the links were brought up to date.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum LinkSync {
    /// Only the expected changes were necessary.
    Updated,
    /// The kernel's state had drifted, so links may have been recreated.
    Repaired,
}

impl HostLinks {
    /// Makes the next [`sync`](Self::sync) compare all links with the kernel.
    pub(crate) fn forget(&mut self) {
        self.applied = None;
    }

    /// The socket that watches the namespaces of the workloads. `None` before the first pass.
    pub(crate) const fn netlink(&self) -> Option<&Netlink> {
        self.netlink.as_ref()
    }

    /// The indexes of the links as of the last [`sync`](Self::sync).
    pub(crate) const fn indexes(&self) -> &LinkIndexes {
        &self.indexes
    }

    /// Applies the links for `state`, adding individual failed operations to the report.
    ///
    /// # Errors
    ///
    /// The kernel's links cannot be read.
    pub(crate) fn sync(
        &mut self,
        state: &DesiredState,
        report: &mut Report,
    ) -> Result<LinkSync, LinkError> {
        let applied = self.applied.take().filter(|applied| {
            applied.has_fast_path == self.has_fast_path && applied.can_become(state)
        });
        let netlink = match self.netlink.take() {
            Some(netlink) => netlink,
            None => open_netlink()?.watching_other_namespaces(),
        };

        // Try the difference from the cache first, and compare everything with the kernel if that
        // is impossible or fails.
        let mut sync = LinkSync::Updated;
        let (mut applied, mut outcome) =
            match applied.and_then(|applied| self.update(&netlink, applied, state)) {
                Some(updated) => updated,
                None => {
                    let (applied, outcome) = self.reconcile(&netlink, state)?;
                    if !outcome.done.is_empty() {
                        sync = LinkSync::Repaired;
                    }
                    (applied, outcome)
                }
            };

        offloads::adjust(&outcome);
        report.changes += mem::take(&mut outcome.done).len();
        applied
            .failures
            .extend(failures_of(outcome, &state.topology));
        report.failures.extend(applied.failures.iter().cloned());

        // After a failure that is not confined to a workload, cache nothing, so that the next pass
        // reads the kernel.
        if applied
            .failures
            .iter()
            .all(|failure| failure.workload().is_some())
        {
            self.applied = Some(applied);
        }
        self.netlink = Some(netlink);
        Ok(sync)
    }

    /// Applies the difference from the cached links. Returns `None` if that fails or is not possible.
    fn update(
        &mut self,
        netlink: &Netlink,
        mut applied: AppliedLinks,
        state: &DesiredState,
    ) -> Option<(AppliedLinks, link::Report)> {
        let before = &applied.state;
        let topologies = [&*before.topology, &*state.topology];
        let mut touched = Touched::between(Some(before), state);
        let rivals = applied.claims.rivals(topologies, &touched.namespaces);
        touched.namespaces.extend(rivals);

        // Each side gets only the remote endpoints that the other lacks, so that the plan does not grow
        // with the size of the cluster.
        let mut from = super::desired(&before.topology, &touched, &applied.claims);
        add_remote_endpoints(&mut from, before, &touched, Some(state));

        applied.claims.update(topologies, &touched.namespaces);
        let mut to = super::desired(&state.topology, &touched, &applied.claims);
        add_remote_endpoints(&mut to, state, &touched, Some(before));

        let outcome = netlink.update(&ownership(), &from, &to);
        let outcome = outcome.filter(link::Report::is_ok)?;
        self.indexes.update(topologies, &touched);

        applied.failures = applied.failures_in(&state.topology);
        applied.state = state.clone();
        Some((applied, outcome))
    }

    /// Compares all links with the kernel, which also retries those that have failed.
    fn reconcile(
        &mut self,
        netlink: &Netlink,
        state: &DesiredState,
    ) -> Result<(AppliedLinks, link::Report), LinkError> {
        let everything = Touched::everything_in(&state.topology);
        let claims = RouteClaims::of(&state.topology);
        let mut desired = super::desired(&state.topology, &everything, &claims);
        add_remote_endpoints(&mut desired, state, &everything, None);
        if self.has_fast_path {
            let anchor = Link {
                up: false,
                ..Link::bridge().with_mtu(1500_u16)
            };
            desired.links.insert(name(FAST_PATH_ANCHOR), anchor);
        }

        let mut outcome = netlink.reconcile(&ownership(), &desired)?;
        self.indexes = LinkIndexes::read(&state.topology);

        // If the bridge's name is taken by someone else's link, the route is not ours to delete.
        if !is_gateway_name_taken(&outcome) {
            let deletion = netlink.apply(&[gateway::delete_subnet_route(&state.topology)]);
            outcome.failed.extend(deletion.failed);
        }

        let applied = AppliedLinks {
            state: state.clone(),
            claims,
            has_fast_path: self.has_fast_path,
            failures: Vec::new(),
        };
        Ok((applied, outcome))
    }
}

/// Whether a namespace has its links as a pass would make them. This reads no others.
pub(crate) fn are_in_place(
    netlink: &Netlink,
    topology: &Topology,
    namespace: &LocalNamespace,
) -> bool {
    let mut desired = Desired::default();
    super::add_namespace_links(&mut desired, topology, namespace);
    netlink.has_links(&ownership(), &desired).unwrap_or(false)
}

impl AppliedLinks {
    /// Whether an incremental update to `state` is possible. The contents of a failed namespace are
    /// unknown, so it must be either unchanged or gone.
    fn can_become(&self, state: &DesiredState) -> bool {
        let before = &self.state.topology;
        let ids = self.failures.iter().filter_map(DataPlaneFailure::workload);

        ids.filter_map(|id| before.workloads.get(id)).all(|failed| {
            let inode = failed.netns.inode();
            let after = state.topology.namespaces.get(&inode);
            after.is_none() || after == before.namespaces.get(&inode)
        })
    }

    /// The failures that still apply, because their workloads are unchanged.
    fn failures_in(&self, topology: &Topology) -> Vec<DataPlaneFailure> {
        let before = &self.state.topology;

        let mut failures = self.failures.clone();
        failures.retain(|failure| {
            let id = failure.workload();
            id.is_some_and(|id| topology.workloads.get(id) == before.workloads.get(id))
        });
        failures
    }
}

fn is_gateway_name_taken(outcome: &link::Report) -> bool {
    outcome.failed.iter().any(|(_, error)| {
        matches!(error, LinkError::NameTaken { name, .. } if name.as_str() == GATEWAY_BRIDGE)
    })
}

fn failures_of(outcome: link::Report, topology: &Topology) -> Vec<DataPlaneFailure> {
    let mut failed = Vec::new();
    for (op, error) in outcome.failed {
        failed.push((op, DataPlaneFailure::of_host(error)));
    }
    for op in outcome.skipped {
        let failure = DataPlaneFailure::of_host(format!("{op}: skipped"));
        failed.push((op, failure));
    }

    let mut failures = Vec::new();
    for (op, failure) in failed {
        for object in affected_objects(topology, &op) {
            failures.push(DataPlaneFailure {
                object,
                ..failure.clone()
            });
        }
    }
    failures
}

/// Attributes a failed operation to workloads or a network, falling back to the host.
fn affected_objects(topology: &Topology, op: &Op) -> Vec<FailedObject> {
    let mut link = op.used_links().next();
    if let Change::CreateLink { name, .. } | Change::DeleteLink { name, .. } = &op.change {
        link = Some(name.as_str());
    }
    let Some(link) = link else {
        return vec![FailedObject::Host];
    };

    for namespace in topology.namespaces.values() {
        let affected = affected_workloads(namespace, op, link);
        if !affected.is_empty() {
            return affected;
        }
    }

    for (id, network) in &topology.overlays {
        let device = tunnel_name(network.vni);
        if device.as_str() == link || port_name(&device).as_str() == link {
            return vec![FailedObject::Network(id.clone())];
        }
    }

    vec![FailedObject::Host]
}

/// The workloads in `namespace` that depend on `link`, which lives in the namespace that `op` targets.
fn affected_workloads(namespace: &LocalNamespace, op: &Op, link: &str) -> Vec<FailedObject> {
    let netns = &namespace.netns;
    let is_inside = op.netns.as_ref() == Some(netns);
    if op.netns.is_some() && !is_inside {
        return Vec::new();
    }

    for workload in &namespace.workloads {
        let mut interfaces = workload.interfaces.iter();
        let is_own = if is_inside {
            interfaces.any(|interface| interface.name.as_str() == link)
        } else {
            interfaces.any(|interface| overlay_link_name(netns, interface).as_str() == link)
        };
        if is_own {
            return vec![FailedObject::Workload(workload.id.clone())];
        }
    }

    // The link is no single workload's interface. If the namespace shares it, all workloads there
    // are affected.
    let shared_links = [gateway_link_name(netns), guest_link_name(netns)];
    if !is_inside && shared_links.iter().all(|shared| shared.as_str() != link) {
        return Vec::new();
    }
    let ids = namespace
        .workloads
        .iter()
        .map(|workload| workload.id.clone());
    ids.map(FailedObject::Workload).collect()
}
