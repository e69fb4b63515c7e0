//! One pass: changes what differs between the kernel and the desired state.
//!
//! Each part (links, the host's rules, each workload's rules) remembers what it has applied, and
//! sends only the differences. A part that does not know the kernel's state reads it. That is the
//! case at the start, after a failure, and after a call of a `forget_` method. So a lost update, a
//! change by another program and a restart are all repaired in the same way.

use std::{collections::BTreeSet, path::Path, sync::Arc};

use overlay_linux::{
    link::{Desired, LinkError},
    nft::Nft,
};

use crate::{
    DataPlaneFailure, FailedObject, Report,
    driver::{kept_sockets, lock::NamespaceLock},
    kernel::{
        host_access,
        host_rules::HostRules,
        ip_forwarding,
        links::{HostLinks, LinkSync},
        namespace_sync::Namespaces,
        netlink,
        reserved_ports::ReservedPorts,
        stale_flows::{self, StaleFlows},
        stale_neighbours::StaleNeighbours,
        tap::Pins,
    },
    model::topology::DesiredState,
    user_plane::{UserNetworks, UserPlaneHandle},
};

/// Brings the kernel to the desired state, one pass after the other.
#[derive(Debug)]
pub(crate) struct Reconciler {
    links: HostLinks,
    rules: HostRules,
    namespaces: Namespaces,
    user_networks: UserNetworks,
    stale_neighbours: StaleNeighbours,
    reserved_ports: ReservedPorts,
    last: Option<LastPass>,
    stale_flows: Arc<StaleFlows>,
}

/// The last pass that ran to its end.
#[derive(Debug)]
struct LastPass {
    desired: DesiredState,
    report: Report,
    /// Whether it was complete except for single workloads, and no other program can have changed
    /// anything since.
    is_trusted: bool,
}

impl Reconciler {
    pub(crate) fn new(user_plane: UserPlaneHandle, stale_flows: Arc<StaleFlows>) -> Self {
        Self {
            links: HostLinks::default(),
            rules: HostRules::default(),
            namespaces: Namespaces::default(),
            user_networks: UserNetworks::new(user_plane),
            stale_neighbours: StaleNeighbours::default(),
            reserved_ports: ReservedPorts::default(),
            last: None,
            stale_flows,
        }
    }

    /// Makes the next pass read all links, and the host's rules if another program has changed any.
    pub(crate) fn forget_links(&mut self) {
        self.links.forget();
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

    /// Whether a check would be expensive, and there is no sign that it would find anything: neither
    /// the host's rules nor a workload's namespace have changed.
    pub(crate) fn can_skip_check(&mut self) -> bool {
        let Some(netlink) = self.links.netlink() else {
            return false;
        };

        let has_few_peers = |last: &LastPass| last.desired.topology.peers.len() <= FEW_PEERS;
        let is_cheap = self.namespaces.are_few() && self.last.as_ref().is_none_or(has_few_peers);

        !is_cheap && self.rules.are_unchanged() && self.namespaces.are_unchanged(netlink)
    }

    /// Whether no other program has changed the host's rules since the last pass.
    pub(crate) fn rules_are_unchanged(&mut self) -> bool {
        self.rules.are_unchanged()
    }

    /// The state that the last pass applied.
    pub(crate) fn applied(&self) -> Option<&DesiredState> {
        self.last.as_ref().map(|last| &last.desired)
    }

    /// See [`HostRules::socket`].
    pub(crate) const fn host_socket(&mut self) -> Option<&mut Nft> {
        self.rules.socket()
    }

    /// Changes what differs from the desired state.
    pub(crate) fn sync(&mut self, desired: DesiredState) -> Report {
        let last = self.last.take();
        let trusted = last.as_ref().filter(|last| last.is_trusted);

        let only_tables = trusted.and_then(|last| self.sync_tables(last, &desired));
        let outcome = match only_tables {
            Some(report) => Ok(report),
            None => self.sync_everything(last.as_ref(), &desired),
        };
        let mut report = match outcome {
            Ok(report) => report,
            Err(error) => {
                self.rules.forget();
                self.namespaces.forget_links();
                return Report::aborted(DataPlaneFailure::of_host(error));
            }
        };

        report.profile = Some(desired.topology.underlay.profile());
        report.gateway_addresses = desired.topology.gateway_addresses();
        report.find_incomplete_workloads(&desired.topology);

        // While a change was failing, connections may have been made by the former rules.
        let has_recovered = last.is_none_or(|last| {
            let mut failures = last.report.failures.iter();
            failures.any(|failure| !report.failures.contains(failure))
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

    /// Forwards the networks of the user-space data plane over the links that exist, and changes
    /// nothing in the kernel. The next [`sync`](Self::sync) repeats and reports what fails.
    pub(crate) fn forward(&mut self, desired: &DesiredState) {
        self.user_networks.sync(desired, &mut Report::default());
    }

    /// Applies changed endpoints. This is the frequent case, and it does not build the host's
    /// chains. Returns `None` if more has changed, or if the kernel has to be read.
    fn sync_tables(&mut self, last: &LastPass, desired: &DesiredState) -> Option<Report> {
        if desired.topology != last.desired.topology {
            return None;
        }
        let before = &last.desired.tables;

        // The conflicts with other programs are still the same.
        let mut report = last.report.clone();
        report.changes = 0;

        // A new port needs a reservation, which only the other kind of pass makes.
        let changed_ports = before.ports.changed_keys(&desired.tables.ports);
        if !changed_ports
            .iter()
            .all(|port| self.reserved_ports.is_settled(**port))
        {
            return None;
        }

        // The neighbour entry of a workload must exist before connections are sent to it.
        if before.remote != desired.tables.remote {
            let sync = self.sync_links(desired, &mut report).ok()?;
            if sync == LinkSync::Repaired {
                return None;
            }
        }

        report.changes += self.rules.update_elements(&changed_ports, desired)?;
        for port in changed_ports {
            if desired.tables.ports.get(port).is_none() {
                self.reserved_ports.release(*port);
            }
        }

        if before.vips != desired.tables.vips || before.members != desired.tables.members {
            self.namespaces.sync(desired, &mut report);
        }

        Some(report)
    }

    fn sync_everything(
        &mut self,
        last: Option<&LastPass>,
        desired: &DesiredState,
    ) -> Result<Report, LinkError> {
        let mut report = Report::default();

        // Rules can name only links that exist. But the kernel needs long to delete a link, so if
        // no link is new, the rules forget ended workloads first.
        let rules_first = last.is_some_and(|last| {
            last.is_trusted && desired.topology.needs_no_new_links(&last.desired.topology)
        });
        if rules_first {
            self.sync_rules(desired, &mut report);
        }

        let _released = self.namespaces.release(&desired.topology, &mut report);
        if let Some(last) = last.filter(|last| last.is_trusted) {
            let before = &last.desired.topology;
            self.namespaces.sync_shrunk(before, desired, &mut report);
        }

        self.namespaces.protect(desired);
        self.sync_links(desired, &mut report)?;
        if !rules_first {
            self.sync_rules(desired, &mut report);
        }

        self.namespaces.sync(desired, &mut report);
        host_access::report_overlaps(&desired.topology, &mut report);

        Ok(report)
    }

    /// Reserves the published ports, and applies the rules of the host's namespace.
    fn sync_rules(&mut self, desired: &DesiredState, report: &mut Report) {
        let conflicts = self.reserved_ports.reserve(desired);
        conflicts.add_to(report);
        if !self.rules.sync(&conflicts.apply(desired), report) {
            return;
        }

        // Only now, or the host would route for anyone until it has the boundary.
        match ip_forwarding::enable(&desired.topology) {
            Ok(changes) => report.changes += changes,
            Err(error) => report.add_failure(FailedObject::Host, error),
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

        self.user_networks.sync(desired, report);
        self.stale_neighbours.delete(desired);
        Ok(sync)
    }
}

/// Deletes all links, routes and rules of a data plane from the calling thread's network namespace,
/// and releases the TAP devices and the kept sockets that it has recorded in its [`state_dir`](crate::Config::state_dir).
/// IP forwarding is turned off again if only the data plane needed it; other sysctls stay. Returns what
/// could not be deleted.
///
/// [Stop](crate::DataPlane::stop) the data plane first. While one is running in the namespace, this
/// deletes nothing, and returns a failure after waiting 2 s for it.
#[must_use]
pub fn remove_all(state_dir: &Path) -> Vec<DataPlaneFailure> {
    let _lock = match NamespaceLock::acquire() {
        Ok(lock) => lock,
        Err(error) => return vec![DataPlaneFailure::of_host(error)],
    };

    let errors = Pins::new(state_dir).release_except(&BTreeSet::new());
    let mut failures: Vec<_> = errors.into_iter().map(DataPlaneFailure::of_host).collect();
    failures.extend(kept_sockets::close(state_dir).err());

    if let Err(error) = ip_forwarding::restore() {
        failures.push(DataPlaneFailure::of_host(error));
    }

    // The rules go before the links, so that no new connection is sent to a link that is being deleted.
    let cleared = Nft::open().and_then(|mut nft| {
        nft.clear()?;
        nft.accept_forwarding(&[])
    });
    if let Err(error) = cleared {
        failures.push(DataPlaneFailure::of_host(error));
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

/// Each other host adds entries that a check has to read.
const FEW_PEERS: usize = 16;

#[cfg(test)]
mod tests;
