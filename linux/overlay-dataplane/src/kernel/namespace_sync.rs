//! Applies the routes and rules inside workload namespaces, and caches what was applied.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

use overlay_linux::{
    link::{LinkError, NamespaceVersion, Netlink},
    nft::{Nft, NftError},
};

use crate::{
    DataPlaneFailure, FailedObject, NetNs, Report, WorkloadId,
    kernel::{
        links, namespace::CROWDED, other_networks::OtherNetworks, reply_sources::ReplySources,
        routing_mesh::delivery, workload_routes, workload_rules::WorkloadRules,
    },
    model::{
        gateway::GatewayBridge,
        open_files::OpenFileLimit,
        topology::{DesiredState, LocalNamespace, Topology},
    },
};

/// The namespaces that we have configured, by inode.
#[derive(Debug, Default)]
pub(crate) struct Namespaces {
    applied: BTreeMap<u64, AppliedNamespace>,
    /// The only ones that the next pass looks at: those that may have changed, and those with a failure.
    pending: BTreeSet<u64>,
    released: Released,
    /// The inode at which the round-robin check left off.
    last_turn: u64,
}

/// The sockets of namespaces whose last workload is gone. Closing them blocks until the kernel has
/// freed the deleted rules, so drop this where nobody waits for it.
#[derive(Debug, Default)]
pub(crate) struct Released(Vec<Nft>);

#[derive(Debug)]
struct AppliedNamespace {
    inputs: Inputs,
    /// The result of the last route sync, or `None` if one is needed. Failures are cached too.
    routes: Option<Result<(), DataPlaneFailure>>,
    /// The namespace's version at the last check, taken before its routes were read.
    checked: Option<NamespaceVersion>,
    reply_sources: ReplySources,
    other_networks: OtherNetworks,
    /// `None` if the rules have to be read.
    rules: Option<WorkloadRules>,
}

/// Everything that determines a namespace's routes and rules, apart from VIPs.
#[derive(Debug)]
struct Inputs {
    namespace: LocalNamespace,
    gateway: GatewayBridge,
    ingress_mtu: Option<u32>,
}

impl Namespaces {
    /// Marks the namespaces that a change concerns. Without a previous state, that is all of them.
    pub(crate) fn mark_changes(&mut self, before: Option<&DesiredState>, after: &DesiredState) {
        let topology = &after.topology;
        let changes = before.map(|before| (before, topology.changes_since(&before.topology)));
        let Some((before, changes)) = changes.filter(|(_, changes)| !changes.host_wide) else {
            self.pending
                .extend(self.applied.keys().chain(topology.namespaces.keys()));
            return;
        };
        self.pending.extend(changes.namespaces);

        for network in before.tables.vips.changed_keys(&after.tables.vips) {
            self.pending.extend(topology.namespaces_in(network));
        }

        // Only the rules of policies list the members of a network.
        for network in before.tables.members.changed_keys(&after.tables.members) {
            self.pending
                .extend(topology.namespaces_in(network).filter(|inode| {
                    topology.namespaces.get(inode).is_some_and(|namespace| {
                        namespace.protected_interfaces().next().is_some()
                            || namespace.confined_interfaces().next().is_some()
                    })
                }));
        }
    }

    /// Makes the next pass read the routes and rules that may have changed, or have failed.
    /// `netlink` is the socket that watches the namespaces.
    pub(crate) fn start_check(&mut self, netlink: Option<&Netlink>) {
        if let Some(netlink) = netlink {
            netlink.refresh_versions();
            self.forget_next_in_turn(netlink);
        }

        self.pending.extend(self.applied.keys());
        for applied in self.applied.values_mut() {
            let version =
                netlink.and_then(|netlink| netlink.version_of(&applied.inputs.namespace.netns));
            let is_unchanged = version.is_some() && version == applied.checked;
            applied.checked = version;

            if !is_unchanged || applied.routes != Some(Ok(())) {
                applied.routes = None;
            }
            if let Some(rules) = &mut applied.rules {
                rules.forget_if_changed();
            }
        }
    }

    /// The namespaces in which other networks mattered when its routes were last read.
    pub(crate) fn other_networks(&self) -> impl Iterator<Item = (&LocalNamespace, &OtherNetworks)> {
        self.applied
            .values()
            .filter(|applied| {
                applied.other_networks.has_docker_dns || applied.other_networks.bypass.is_some()
            })
            .map(|applied| (&applied.inputs.namespace, &applied.other_networks))
    }

    /// Whether there are few enough namespaces that reading them all is cheap.
    pub(crate) fn are_few(&self) -> bool {
        self.applied.len() <= MIN_NAMESPACES_PER_CHECK
    }

    /// Whether every namespace still has its rules and its links. Those with a change notification since the last
    /// check, which includes all new ones, are marked so that the next pass reads their routes. The others cost
    /// two system calls each.
    pub(crate) fn are_intact(&mut self, netlink: &Netlink, topology: &Topology) -> bool {
        netlink.refresh_versions();
        self.applied.iter_mut().all(|(inode, applied)| {
            let namespace = &applied.inputs.namespace;
            let version = netlink.version_of(&namespace.netns);
            if version.is_none()
                || !applied
                    .rules
                    .as_mut()
                    .is_some_and(WorkloadRules::are_unchanged)
            {
                return false;
            }
            if version == applied.checked {
                return true;
            }

            if !links::are_in_place(netlink, topology, namespace) {
                return false;
            }
            applied.checked = version;
            applied.routes = None;
            self.pending.insert(*inode);
            true
        })
    }

    /// The namespaces that the next pass looks at, even if the description stays the same.
    pub(crate) const fn pending(&self) -> &BTreeSet<u64> {
        &self.pending
    }

    /// Marks the next few namespaces for reading, round-robin. This catches changes to neighbours
    /// and most sysctls, for which we receive no notification.
    fn forget_next_in_turn(&mut self, netlink: &Netlink) {
        let count = self.applied.len().div_ceil(MAX_CHECKS_PER_ROUND);
        let next = self.applied.range(self.last_turn + 1..);
        let round = next.chain(self.applied.range(..=self.last_turn));

        for (inode, applied) in round.take(count.max(MIN_NAMESPACES_PER_CHECK)) {
            netlink.forget_namespace(&applied.inputs.namespace.netns);
            self.last_turn = *inode;
        }
    }

    /// Invalidates the routes and chains that the kernel deletes along with a link.
    pub(crate) fn forget_links(&mut self) {
        self.pending.extend(self.applied.keys());
        for applied in self.applied.values_mut() {
            applied.routes = None;

            // Only namespaces in the routing mesh have a chain bound to a device.
            if applied.inputs.namespace.mesh_endpoints().next().is_some() {
                applied.forget_rules();
            }
        }
    }

    /// Deletes our routes and rules from namespaces that no longer have a workload.
    pub(crate) fn release(&mut self, topology: &Topology, report: &mut Report) {
        let gone = self
            .pending
            .iter()
            .filter(|inode| !topology.namespaces.contains_key(inode));
        for applied in gone.filter_map(|inode| self.applied.remove(inode)) {
            let netns = applied.inputs.namespace.netns;
            report.changes += 1;

            // Reuse the open socket: a new one needs a thread to enter the namespace, and closing
            // it may block.
            let nft = applied.rules.and_then(|mut rules| rules.take_socket());
            let was_open = nft.is_some();
            match clear(&netns, nft) {
                Ok(nft) if was_open => self.released.0.push(nft),
                Ok(_) => {}
                Err(error) => tracing::warn!(?netns, %error, "cannot clear a network namespace"),
            }
        }
    }

    /// The sockets that [`release`](Self::release) has left open. `None` if there are none.
    pub(crate) fn take_released(&mut self) -> Option<Released> {
        (!self.released.0.is_empty()).then(|| mem::take(&mut self.released))
    }

    /// The marked namespaces that exist.
    fn pending_in<'t>(&self, topology: &'t Topology) -> Vec<&'t LocalNamespace> {
        let pending = self.pending.iter();
        pending
            .filter_map(|inode| Some(&**topology.namespaces.get(inode)?))
            .collect()
    }

    /// Updates the namespaces whose only change since `before` is the loss of workloads. This moves
    /// routes off a link before it is deleted, so the remaining workloads never lose their default
    /// route.
    pub(crate) fn sync_shrunk(
        &mut self,
        before: &Topology,
        desired: &DesiredState,
        report: &mut Report,
    ) {
        for namespace in self.pending_in(&desired.topology) {
            let earlier = before.namespaces.get(&namespace.netns.inode());
            if earlier.is_some_and(|earlier| **earlier != *namespace)
                && namespace.is_part_of(before)
            {
                self.sync_one(namespace, desired, report);
            }
        }
    }

    /// Applies the rules of the namespaces that are about to get a protected interface.
    pub(crate) fn protect(&mut self, desired: &DesiredState) {
        let topology = &desired.topology;
        for namespace in self.pending_in(topology) {
            if namespace.protected_interfaces().next().is_none() {
                continue;
            }

            let applied = self.entry(namespace, topology);
            let rules = applied.rules.get_or_insert_default();
            if rules.are_applied() && applied.inputs.are_those_of(namespace, topology) {
                continue;
            }

            // An error will recur later in this pass and be reported against the workload then.
            if let Err(error) = rules.protect(desired, namespace, &applied.reply_sources) {
                tracing::debug!(%error, "cannot apply the rules ahead of the links");
            }
        }
    }

    /// Brings the marked namespaces up to date. `report` must already contain their link failures.
    pub(crate) fn sync(&mut self, desired: &DesiredState, report: &mut Report) {
        let failed: BTreeSet<_> = report
            .failures
            .iter()
            .filter_map(|failure| failure.workload().cloned())
            .collect();

        let topology = &desired.topology;
        let pending = self.pending_in(topology);
        self.pending.clear();
        if pending.is_empty() {
            return;
        }

        // Near the open-file limit, only the first namespaces keep their sockets. The others
        // are closed in small batches, which bounds both the open descriptors and the waiting.
        let room = room_for_sockets(topology);
        let mut closing = Vec::new();
        let mut first_without = None;
        if room < topology.namespaces.len() {
            first_without = topology.namespaces.keys().nth(room).copied();
        }
        if let Some(first) = first_without {
            for (_, applied) in self.applied.range_mut(first..) {
                closing.extend(applied.take_socket());
            }
            closing.clear();
        }

        for namespace in pending {
            let inode = namespace.netns.inode();
            let known_failures = report.failures.len();
            let usable = self.without_failed_newcomers(namespace, &failed);
            self.sync_one(usable.as_ref().unwrap_or(namespace), desired, report);

            if usable.is_some() || report.failures.len() > known_failures {
                self.pending.insert(inode);
            }
            if first_without.is_some_and(|first| inode >= first) {
                closing.extend(
                    self.applied
                        .get_mut(&inode)
                        .and_then(AppliedNamespace::take_socket),
                );
            }
            if closing.len() == SOCKETS_CLOSED_TOGETHER {
                closing.clear();
            }
        }
    }

    /// Returns the namespace without the new workloads whose links failed, because routes over a
    /// missing link would break its other workloads too. Returns `None` if no workload failed or
    /// none would remain.
    fn without_failed_newcomers(
        &self,
        namespace: &LocalNamespace,
        failed: &BTreeSet<WorkloadId>,
    ) -> Option<LocalNamespace> {
        if !namespace
            .workloads
            .iter()
            .any(|workload| failed.contains(&workload.id))
        {
            return None;
        }
        let applied = self.applied.get(&namespace.netns.inode());
        let known = applied.map_or(&[][..], |applied| &applied.inputs.namespace.workloads);

        let mut usable = namespace.clone();
        usable
            .workloads
            .retain(|workload| !failed.contains(&workload.id) || known.contains(workload));
        (!usable.workloads.is_empty()).then_some(usable)
    }

    fn entry(&mut self, namespace: &LocalNamespace, topology: &Topology) -> &mut AppliedNamespace {
        let entry = self.applied.entry(namespace.netns.inode());
        entry.or_insert_with(|| AppliedNamespace {
            inputs: Inputs::new(namespace, topology),
            routes: None,
            checked: None,
            reply_sources: ReplySources::default(),
            other_networks: OtherNetworks::default(),
            rules: None,
        })
    }

    fn sync_one(
        &mut self,
        namespace: &LocalNamespace,
        desired: &DesiredState,
        report: &mut Report,
    ) {
        let topology = &desired.topology;
        let applied = self.entry(namespace, topology);

        if !applied.inputs.are_those_of(namespace, topology) {
            applied.inputs = Inputs::new(namespace, topology);
            applied.routes = None;
            applied.forget_rules();
        }

        let earlier_sources = applied.reply_sources.clone();
        match applied.sync_routes(topology, report) {
            Ok(()) => {}
            Err(failure) if failure.object == FailedObject::OtherProgram => {
                report.failures.push(failure)
            }
            Err(failure) => add_failure(report, namespace, &failure),
        }
        match applied.sync_rules(desired) {
            Ok(changes) => report.changes += changes,
            Err(error) => {
                let failure = DataPlaneFailure::of_host(error).in_part("virtual IPs and NAT");
                add_failure(report, namespace, &failure);
            }
        }

        delivery::delete_outdated_flows(
            topology,
            namespace,
            &earlier_sources,
            &applied.reply_sources,
        );
    }
}

impl AppliedNamespace {
    fn take_socket(&mut self) -> Option<Nft> {
        self.rules.as_mut()?.take_socket()
    }

    fn forget_rules(&mut self) {
        if let Some(rules) = &mut self.rules {
            rules.forget();
        }
    }

    fn sync_routes(
        &mut self,
        topology: &Topology,
        report: &mut Report,
    ) -> Result<(), DataPlaneFailure> {
        if let Some(outcome) = &self.routes {
            return outcome.clone();
        }

        let outcome = match workload_routes::sync(topology, &self.inputs.namespace) {
            Ok(synced) => {
                report.changes += synced.changes;
                self.other_networks = synced.other_networks;

                // The rules for published ports are generated from these addresses.
                if self.reply_sources != synced.reply_sources {
                    self.reply_sources = synced.reply_sources;
                    self.forget_rules();
                }
                Ok(())
            }
            // The workload has its links and routes already, and must not count as disconnected.
            Err(LinkError::TooMany { .. }) => {
                let workload = &self.inputs.namespace.first_workload().id;
                let reason = format!(
                    "the routes of workload {workload} are not repaired, because {CROWDED}"
                );
                Err(DataPlaneFailure::new(FailedObject::OtherProgram, reason))
            }
            Err(error) => Err(DataPlaneFailure::of_host(error)),
        };
        self.routes.insert(outcome).clone()
    }

    /// Returns the number of changes. After an error, the next pass reads the rules.
    fn sync_rules(&mut self, desired: &DesiredState) -> Result<usize, NftError> {
        let namespace = &self.inputs.namespace;
        let mut rules = self.rules.take().unwrap_or_default();

        let changes = rules.sync(desired, namespace, &self.reply_sources)?;
        self.rules = Some(rules);
        Ok(changes)
    }
}

impl Inputs {
    fn new(namespace: &LocalNamespace, topology: &Topology) -> Self {
        Self {
            namespace: namespace.clone(),
            gateway: topology.gateway,
            ingress_mtu: topology.ingress_mtu(),
        }
    }

    fn are_those_of(&self, namespace: &LocalNamespace, topology: &Topology) -> bool {
        self.namespace == *namespace
            && self.gateway == topology.gateway
            && self.ingress_mtu == topology.ingress_mtu()
    }
}

/// Deletes the policy rules and nf_tables rules that a previous data plane left in a namespace.
///
/// Call this for a surviving namespace whose last workload was removed while no data plane was
/// running. The next data plane deletes the links and their routes, but has no handle to the
/// namespace to do the rest.
///
/// # Errors
///
/// Fails if the namespace cannot be entered or the kernel rejects a deletion.
pub fn clear_namespace(netns: &NetNs) -> Result<(), DataPlaneFailure> {
    clear(netns, None).map(drop)
}

/// Clears a namespace, and returns the nf_tables socket so that the caller decides when to close it.
fn clear(netns: &NetNs, nft: Option<Nft>) -> Result<Nft, DataPlaneFailure> {
    let mut nft = match nft {
        Some(nft) => nft,
        None => Nft::open_in(netns).map_err(DataPlaneFailure::of_host)?,
    };
    nft.clear().map_err(DataPlaneFailure::of_host)?;

    let netlink = Netlink::open_in(netns).map_err(DataPlaneFailure::of_host)?;
    workload_routes::clear(&netlink).map_err(DataPlaneFailure::of_host)?;
    Ok(nft)
}

/// The number of namespaces whose nf_tables socket can stay open.
///
/// An open socket makes VIP updates and checks much faster, but it is the only per-workload
/// descriptor that we can do without, so it is the one to give up near the open-file limit.
fn room_for_sockets(topology: &Topology) -> usize {
    // Each namespace has a descriptor of its own, and two sockets for DNS.
    let mut needed = RESERVED_DESCRIPTORS + 3 * topology.namespaces.len();
    needed += DESCRIPTORS_PER_TUNNEL * topology.user_space_networks().count();
    needed += topology.census.descriptors;
    OpenFileLimit::current().limit.saturating_sub(needed)
}

/// Reports a failure for each workload of a namespace.
fn add_failure(report: &mut Report, namespace: &LocalNamespace, failure: &DataPlaneFailure) {
    for workload in &namespace.workloads {
        report.failures.push(DataPlaneFailure {
            object: FailedObject::Workload(workload.id.clone()),
            ..failure.clone()
        });
    }
}

/// Each namespace is read at least once in this many checks.
const MAX_CHECKS_PER_ROUND: usize = 12;
/// Up to this number of namespaces, each check reads all of them. One takes about 1 ms.
const MIN_NAMESPACES_PER_CHECK: usize = 16;
/// Descriptors set aside for the rest of the data plane and for the application.
const RESERVED_DESCRIPTORS: usize = 192;
/// A busy network in user space has six sockets and an eventfd.
const DESCRIPTORS_PER_TUNNEL: usize = 7;
/// Closing a socket after a transaction waits for an RCU grace period, which several can share.
const SOCKETS_CLOSED_TOGETHER: usize = 8;
