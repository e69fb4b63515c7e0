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
        namespace::CROWDED, other_networks::OtherNetworks, reply_sources::ReplySources,
        workload_routes, workload_rules::WorkloadRules,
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
    /// The inode at which the round-robin check left off.
    last_turn: u64,
}

/// The sockets of namespaces whose last workload is gone. Closing them blocks until the kernel has
/// freed the deleted rules, so drop this as late as possible.
#[derive(Debug)]
pub(crate) struct Released {
    _sockets: Vec<Nft>,
}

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
    /// Makes the next pass read the routes and rules that may have changed, or have failed.
    /// `netlink` is the socket that watches the namespaces.
    pub(crate) fn start_check(&mut self, netlink: Option<&Netlink>) {
        if let Some(netlink) = netlink {
            netlink.refresh_versions();
            self.forget_next_in_turn(netlink);
        }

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

    /// Each namespace with the other networks that it had when its routes were last read.
    pub(crate) fn other_networks(&self) -> impl Iterator<Item = (&LocalNamespace, &OtherNetworks)> {
        self.applied
            .values()
            .map(|applied| (&applied.inputs.namespace, &applied.other_networks))
    }

    /// Whether there are few enough namespaces that reading them all is cheap.
    pub(crate) fn are_few(&self) -> bool {
        self.applied.len() <= MIN_NAMESPACES_PER_CHECK
    }

    /// Whether every namespace still has its rules and has seen no change notification since the
    /// last check. Costs two system calls per namespace.
    pub(crate) fn are_unchanged(&mut self, netlink: &Netlink) -> bool {
        netlink.refresh_versions();
        self.applied.values_mut().all(|applied| {
            let version = netlink.version_of(&applied.inputs.namespace.netns);
            let rules = applied.rules.as_mut();
            version.is_some()
                && version == applied.checked
                && rules.is_some_and(WorkloadRules::are_unchanged)
        })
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
        for applied in self.applied.values_mut() {
            applied.routes = None;

            // Only namespaces in the routing mesh have a chain bound to a device.
            if applied.inputs.namespace.mesh_endpoints().next().is_some() {
                applied.forget_rules();
            }
        }
    }

    /// Deletes our routes and rules from namespaces that no longer have a workload.
    pub(crate) fn release(&mut self, topology: &Topology, report: &mut Report) -> Released {
        let mut sockets = Vec::new();
        for (inode, applied) in mem::take(&mut self.applied) {
            if topology.namespaces.contains_key(&inode) {
                self.applied.insert(inode, applied);
                continue;
            }

            let netns = applied.inputs.namespace.netns;
            report.changes += 1;

            // Reuse the open socket: a new one needs a thread to enter the namespace, and closing
            // it may block.
            let nft = applied.rules.and_then(|mut rules| rules.take_socket());
            let was_open = nft.is_some();
            match clear(&netns, nft) {
                Ok(nft) if was_open => sockets.push(nft),
                Ok(_) => {}
                Err(error) => tracing::warn!(?netns, %error, "cannot clear a network namespace"),
            }
        }
        Released { _sockets: sockets }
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
        for (inode, namespace) in &desired.topology.namespaces {
            if before.namespaces.get(inode) != Some(namespace) && namespace.is_part_of(before) {
                self.sync_one(namespace, desired, report);
            }
        }
    }

    /// Applies the rules of the namespaces that are about to get a protected interface.
    pub(crate) fn protect(&mut self, desired: &DesiredState) {
        let topology = &desired.topology;
        for namespace in topology.namespaces.values() {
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

    /// Brings all namespaces up to date. `report` must already contain their link failures.
    pub(crate) fn sync(&mut self, desired: &DesiredState, report: &mut Report) {
        let failed: BTreeSet<_> = report
            .failures
            .iter()
            .filter_map(|failure| failure.workload().cloned())
            .collect();

        let kept_sockets = room_for_sockets(&desired.topology);
        let mut closing = Vec::new();

        for (position, (inode, namespace)) in desired.topology.namespaces.iter().enumerate() {
            let usable = self.without_failed_newcomers(namespace, &failed);
            self.sync_one(usable.as_ref().unwrap_or(namespace), desired, report);

            // Near the open-file limit, only the first namespaces keep their sockets. The others
            // are closed in small batches, which bounds both the open descriptors and the waiting.
            if position >= kept_sockets {
                let rules = self
                    .applied
                    .get_mut(inode)
                    .and_then(|applied| applied.rules.as_mut());
                closing.extend(rules.and_then(WorkloadRules::take_socket));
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
    }
}

impl AppliedNamespace {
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
    for workload in topology.workloads.values() {
        needed += workload.tap.iter().filter(|tap| tap.jail.is_some()).count();
        needed += workload.host_ports.len();
    }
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
