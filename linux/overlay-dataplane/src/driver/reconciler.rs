//! A single reconciliation pass, which brings the kernel in line with the desired state.
//!
//! Each part (links, the host's rules, each workload's rules) caches what it last applied, and rebuilds and
//! sends only what has changed. Without a valid cache (at startup, after a failure, or after a `forget_`
//! call) it reads the kernel instead. Lost updates, foreign changes and restarts are thus all
//! repaired by the same code.

use std::{collections::BTreeSet, path::Path, sync::Arc};

use overlay_linux::{
    link::{Desired, LinkError},
    nft::Nft,
};
use tokio::time::Instant;

use crate::{
    DataPlaneFailure, FailedObject, Report,
    driver::{kept_sockets, lock::NamespaceLock},
    kernel::{
        fast_path, firewalld, host_access,
        host_rules::HostRules,
        ip_forwarding,
        link_indexes::LinkIndexes,
        links::{HostLinks, LinkSync},
        namespace_sync::{Namespaces, Released},
        netlink,
        port_history::PortHistory,
        reserved_ports::ReservedPorts,
        stale_flows::{self, StaleFlows},
        stale_neighbours::StaleNeighbours,
        tap::Pins,
    },
    model::topology::DesiredState,
    pace::Pace,
    user_plane::UserPlaneHandle,
};

/// Runs passes and holds what they cache.
#[derive(Debug)]
pub(crate) struct Reconciler {
    links: HostLinks,
    rules: HostRules,
    namespaces: Namespaces,
    user_plane: UserPlaneHandle,
    stale_neighbours: StaleNeighbours,
    reserved_ports: ReservedPorts,
    last: Option<LastPass>,
    /// What failed when the links were last synced.
    link_failures: Vec<DataPlaneFailure>,
    stale_flows: Arc<StaleFlows>,
}

/// The most recent pass that ran to completion.
#[derive(Debug)]
struct LastPass {
    desired: DesiredState,
    report: Report,
    /// Whether the next pass can build on this one: it had no host-wide failure, and there has been
    /// no sign of a foreign change since.
    is_trusted: bool,
}

impl Reconciler {
    pub(crate) fn new(
        user_plane: UserPlaneHandle,
        stale_flows: Arc<StaleFlows>,
        ports: PortHistory,
    ) -> Self {
        Self {
            links: HostLinks::default(),
            rules: HostRules::default(),
            namespaces: Namespaces::default(),
            user_plane,
            stale_neighbours: StaleNeighbours::default(),
            reserved_ports: ReservedPorts::new(ports),
            last: None,
            link_failures: Vec::new(),
            stale_flows,
        }
    }

    /// Makes the passes create the link that the fast path needs, instead of deleting it.
    pub(crate) const fn anchor_fast_path(&mut self) {
        self.links.has_fast_path = true;
    }

    /// Makes the next pass read all links, and the host's rules if another program has changed any.
    pub(crate) fn forget_links(&mut self) {
        self.links.forget();
        self.distrust_rules();
    }

    /// Makes the next pass read our tables and the host's firewall, each if another program has changed it.
    pub(crate) fn distrust_rules(&mut self) {
        self.rules.note_firewall_changes();
        if let Some(last) = &mut self.last {
            last.is_trusted = false;
        }
    }

    /// Makes the next pass read the host's namespace, and those of workloads that may have changed.
    pub(crate) fn start_check(&mut self) {
        self.forget_links();
        self.rules.forget();
        self.namespaces.start_check(self.links.netlink());
    }

    /// Whether a periodic check can be skipped because neither the host's rules nor any workload's
    /// namespace appear to have changed. At a quick pace, only expensive checks are skipped.
    pub(crate) fn can_skip_check(&mut self, pace: &Pace) -> bool {
        let Some((netlink, last)) = self.links.netlink().zip(self.last.as_ref()) else {
            return false;
        };

        let topology = &last.desired.topology;
        let is_cheap = self.namespaces.are_few() && topology.peers.len() <= FEW_PEERS;
        if is_cheap && pace.is_quick() {
            return false;
        }

        !self.rules.has_firewall_failure()
            && !self.reserved_ports.awaits_program()
            && self.rules.are_unchanged()
            && self.namespaces.are_intact(netlink, topology)
    }

    /// Whether another program may have changed our tables or the host's firewall since the last pass. Its
    /// other tables do not count.
    pub(crate) fn have_rules_changed(&mut self) -> bool {
        !self.rules.are_unchanged() || self.rules.has_firewall_changed()
    }

    /// Whether the pass that has just run has missed no such change. After a failure with the firewall, we leave
    /// that to the periodic check.
    pub(crate) fn rules_are_unchanged(&mut self) -> bool {
        self.rules.has_firewall_failure() || !self.have_rules_changed()
    }

    /// The state that the last pass applied.
    pub(crate) fn applied(&self) -> Option<&DesiredState> {
        self.last.as_ref().map(|last| &last.desired)
    }

    pub(crate) const fn links(&self) -> &HostLinks {
        &self.links
    }

    pub(crate) const fn namespaces(&self) -> &Namespaces {
        &self.namespaces
    }

    /// See [`Namespaces::take_released`].
    pub(crate) fn take_released(&mut self) -> Option<Released> {
        self.namespaces.take_released()
    }

    /// See [`HostRules::socket`].
    pub(crate) const fn host_socket(&mut self) -> Option<&mut Nft> {
        self.rules.socket()
    }

    /// Changes what differs from the desired state.
    pub(crate) fn sync(&mut self, desired: DesiredState) -> Report {
        let last = self.last.take();
        let outcome = self.apply(last.as_ref(), &desired);
        let mut report = match outcome {
            Ok(report) => report,
            Err(error) => {
                // The pass stopped halfway, so the caches may no longer match the kernel.
                self.rules.forget();
                self.namespaces.forget_links();
                return Report::aborted(DataPlaneFailure::of_host(error));
            }
        };

        report.profile = Some(desired.topology.underlay.profile());
        report.find_incomplete_workloads(&desired.topology);

        // While a change was failing, the outdated rules may have created flows that we are not
        // aware of.
        let has_recovered = last.is_none_or(|last| {
            last.report
                .failures
                .iter()
                .any(|failure| !report.failures.contains(failure))
        });
        if has_recovered {
            self.stale_flows.forget();
        }

        let applied = self.reserved_ports.conflicts().apply(&desired);
        self.stale_flows
            .record(applied, self.rules.take_has_repaired_ports());

        self.last = Some(LastPass {
            desired,
            is_trusted: report.is_complete_for_host(),
            report: report.clone(),
        });
        report
    }

    /// Starts user-space forwarding over the existing links without changing the kernel. Failures
    /// are ignored, because the next [`sync`](Self::sync) retries and reports them.
    pub(crate) fn forward(&self, desired: &DesiredState) {
        let indexes = LinkIndexes::read(&desired.topology);
        self.user_plane
            .sync(desired, &indexes, &mut Report::default());
    }

    fn apply(
        &mut self,
        last: Option<&LastPass>,
        desired: &DesiredState,
    ) -> Result<Report, LinkError> {
        let mut report = Report::default();
        self.namespaces
            .mark_changes(last.map(|last| &last.desired), desired);

        let mut trusted = last
            .filter(|last| last.is_trusted)
            .map(|last| &last.desired);
        let has_same_topology = trusted.is_some_and(|before| before.topology == desired.topology);

        // Rules can only refer to existing links, and a remote workload needs its neighbour entry before it gets
        // connections, so links normally come first. But deleting a link is slow, so when none is being added,
        // update the rules first to stop traffic to removed workloads sooner.
        let rules_first = !has_same_topology
            && trusted.is_some_and(|before| desired.topology.needs_no_new_links(&before.topology));
        if rules_first {
            self.sync_rules(trusted, desired, &mut report);
        }

        self.namespaces.release(&desired.topology, &mut report);
        if let Some(before) = trusted {
            self.namespaces
                .sync_shrunk(&before.topology, desired, &mut report);
        }

        // Install access policies before the links, so that a workload is never reachable without them.
        self.namespaces.protect(desired);
        if has_same_topology
            && trusted.is_some_and(|before| before.tables.remote == desired.tables.remote)
        {
            report.failures.extend_from_slice(&self.link_failures);
        } else {
            // Another program may have replaced a link with one that looks the same.
            let indexes = trusted.is_none().then(|| self.links.indexes().clone());
            let known_failures = report.failures.len();
            if self.sync_links(desired, &mut report)? == LinkSync::Repaired {
                trusted = None;
            }
            if indexes.is_some_and(|indexes| self.links.indexes().has_replaced_links(&indexes)) {
                self.rules.forget();
            }
            self.link_failures = report
                .failures
                .iter()
                .skip(known_failures)
                .cloned()
                .collect();
        }

        if !rules_first || trusted.is_none() {
            self.sync_rules(trusted, desired, &mut report);
        }
        self.namespaces.sync(desired, &mut report);
        host_access::report_overlaps(&desired.topology, &mut report);

        Ok(report)
    }

    /// Reserves the published ports, and applies the rules of the host's namespace. `trusted` is the state that
    /// the kernel has, unless another program may have changed it.
    fn sync_rules(
        &mut self,
        trusted: Option<&DesiredState>,
        desired: &DesiredState,
        report: &mut Report,
    ) {
        if !trusted.is_some_and(|before| self.reserved_ports.are_unaffected(before, desired))
            && let Err(error) = self
                .reserved_ports
                .reserve(Instant::now().into_std(), desired)
        {
            return report.add_failure(FailedObject::Host, error);
        }
        let conflicts = self.reserved_ports.conflicts();
        conflicts.add_to(report);

        if trusted.is_none() {
            self.rules.distrust();
        }
        if !self
            .rules
            .sync(&conflicts.apply(desired), self.links.indexes(), report)
        {
            return;
        }

        // Enable forwarding only once the boundary is in place, or the host would briefly route for
        // anyone.
        if trusted.is_none_or(|before| desired.topology.changes_since(&before.topology).host_wide) {
            match ip_forwarding::enable(&desired.topology) {
                Ok(changes) => report.changes += changes,
                Err(error) => report.add_failure(FailedObject::Host, error),
            }
        }
    }

    fn sync_links(
        &mut self,
        desired: &DesiredState,
        report: &mut Report,
    ) -> Result<LinkSync, LinkError> {
        let sync = self.links.sync(desired, report)?;

        // The kernel deletes chains and routes together with their links.
        if sync == LinkSync::Repaired {
            self.rules.forget();
            self.namespaces.forget_links();
        }

        self.user_plane.sync(desired, self.links.indexes(), report);
        self.stale_neighbours.delete(desired);
        Ok(sync)
    }
}

/// Removes everything that a data plane has set up in the calling thread's network namespace, and
/// returns any failures.
///
/// This deletes its links, routes, rules and eBPF programs, and releases the ports, TAP devices and kept sockets recorded
/// in [`state_dir`](crate::Config::state_dir). IP forwarding is turned off again if only the data
/// plane needed it; other sysctls are left as they are.
///
/// [Stop](crate::DataPlane::stop) the data plane first. If one is still running in the namespace
/// after 2 s, this returns a failure without deleting anything.
#[must_use]
pub fn remove_all(state_dir: &Path) -> Vec<DataPlaneFailure> {
    let _lock = match NamespaceLock::acquire() {
        Ok(lock) => lock,
        Err(error) => return vec![DataPlaneFailure::of_host(error)],
    };

    let errors = Pins::new(state_dir).release_except(&BTreeSet::new());
    let mut failures: Vec<_> = errors.into_iter().map(DataPlaneFailure::of_host).collect();
    failures.extend(kept_sockets::close(state_dir).err());
    failures.extend(
        PortHistory::remove(state_dir)
            .err()
            .map(DataPlaneFailure::of_host),
    );

    if let Err(error) = fast_path::detach_all() {
        failures.push(DataPlaneFailure::of_host(error).in_part("fast path"));
    }

    // Turn forwarding off before deleting the rules that restrict it.
    if let Err(error) = ip_forwarding::restore() {
        failures.push(DataPlaneFailure::of_host(error));
    }

    // Delete rules before links, so that no new connection is sent to a link that is going away.
    let cleared = Nft::open().and_then(|mut nft| {
        nft.clear()?;
        nft.accept_forwarding(&[])
    });
    if let Err(error) = cleared {
        failures.push(DataPlaneFailure::of_host(error));
    }

    if let Err(error) = firewalld::leave_zone() {
        failures.push(DataPlaneFailure::new(FailedObject::OtherProgram, error));
    }

    let deleted = netlink::open_netlink()
        .and_then(|netlink| netlink.reconcile(&netlink::ownership(), &Desired::default()));
    match deleted {
        Ok(outcome) => {
            let errors = outcome.failed.into_iter().map(|(_, error)| error);
            failures.extend(errors.map(DataPlaneFailure::of_host));
        }
        Err(error) => failures.push(DataPlaneFailure::of_host(error)),
    }

    if let Err(error) = stale_flows::delete_all() {
        failures.push(DataPlaneFailure::of_host(error));
    }
    failures
}

/// Up to this many peers, a check is considered cheap. Each peer adds entries that have to be read.
const FEW_PEERS: usize = 16;

#[cfg(test)]
mod tests;
