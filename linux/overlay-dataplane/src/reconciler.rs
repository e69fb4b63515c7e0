//! One pass: changes what differs between the kernel and the desired state.
//!
//! Each part (links, the host's rules, each workload's rules) remembers what it has applied, and
//! sends only the differences. A part that does not know the kernel's state reads it. That is the
//! case at the start, after a failure, and after a call of a `forget_` method. So a lost update, a
//! change by another program and a restart are all repaired in the same way.

use std::collections::{BTreeMap, BTreeSet};

use overlay_linux::{
    link::{Desired, LinkError},
    nft::{Nft, NftError},
};
use tokio::sync::watch;

use crate::{
    DataPlaneFailure, FailedObject, Report, WorkloadId,
    host_rules::HostRules,
    links::{self, HostLinks, LinkSync},
    reserved_ports::ReservedPorts,
    stale_flows,
    topology::{DesiredState, LocalWorkload, Topology},
    user_plane::{UserNetworks, UserPlaneHandle},
    workload_routes,
    workload_rules::WorkloadRules,
};

/// Brings the kernel to the desired state, one pass after the other.
#[derive(Debug)]
pub(crate) struct Reconciler {
    links: HostLinks,
    rules: HostRules,
    workload_rules: BTreeMap<WorkloadId, WorkloadRules>,
    /// The workloads that have the routes of the last pass.
    prepared_workloads: BTreeSet<WorkloadId>,
    user_networks: UserNetworks,
    reserved_ports: ReservedPorts,
    last: Option<LastPass>,
    /// What the kernel contains after each change, for the search for stale conntrack entries.
    applied_states: watch::Sender<Option<DesiredState>>,
}

/// The last pass that ran to its end.
#[derive(Debug)]
struct LastPass {
    desired: DesiredState,
    report: Report,
    /// Whether it was complete, and no other program can have changed anything since.
    is_trusted: bool,
}

impl Reconciler {
    pub(crate) fn new(
        user_plane: UserPlaneHandle,
        applied_states: watch::Sender<Option<DesiredState>>,
    ) -> Self {
        Self {
            links: HostLinks::default(),
            rules: HostRules::default(),
            workload_rules: BTreeMap::new(),
            prepared_workloads: BTreeSet::new(),
            user_networks: UserNetworks::new(user_plane),
            reserved_ports: ReservedPorts::default(),
            last: None,
            applied_states,
        }
    }

    /// Makes the next pass read all links, and the host's rules if another program has changed any.
    pub(crate) fn forget_links(&mut self) {
        self.links.forget();
        if let Some(last) = &mut self.last {
            last.is_trusted = false;
        }
    }

    /// Makes the next pass read everything.
    pub(crate) fn forget_all(&mut self) {
        self.forget_links();
        self.rules.forget();
        self.prepared_workloads.clear();

        for rules in self.workload_rules.values_mut() {
            rules.forget_if_changed();
        }
    }

    /// Whether no other program has changed the host's rules since the last pass.
    pub(crate) fn rules_are_unchanged(&mut self) -> bool {
        self.rules.are_unchanged()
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
                self.prepared_workloads.clear();
                return Report::aborted(DataPlaneFailure::of_host(error));
            }
        };

        report.profile = Some(desired.topology.underlay.profile());
        report.gateway_addresses = desired.topology.gateway_addresses();
        report.find_incomplete_workloads(&desired.topology);

        // A host that is declared down changes no rule, but makes conntrack entries stale.
        let has_other_peers =
            last.is_none_or(|it| it.desired.topology.peers != desired.topology.peers);
        if report.changes > 0 || has_other_peers {
            let applied = self.reserved_ports.conflicts().apply(&desired);
            self.applied_states.send_replace(Some(applied));
        }

        self.last = Some(LastPass {
            desired,
            is_trusted: report.is_complete(),
            report: report.clone(),
        });
        report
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

        report.changes += self
            .rules
            .update_ports(&changed_ports, &desired.tables.ports)?;
        for port in changed_ports {
            if desired.tables.ports.get(port).is_none() {
                self.reserved_ports.release(*port);
            }
        }

        if before.vips != desired.tables.vips {
            self.sync_rules_of_workloads(desired, &mut report);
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

        self.sync_links(desired, &mut report)?;
        if !rules_first {
            self.sync_rules(desired, &mut report);
        }

        let before = last.map(|last| &*last.desired.topology);
        self.prepare_workloads(before, &desired.topology, &mut report);
        self.sync_rules_of_workloads(desired, &mut report);

        Ok(report)
    }

    /// Reserves the published ports, and applies the rules of the host's namespace.
    fn sync_rules(&mut self, desired: &DesiredState, report: &mut Report) {
        let conflicts = self.reserved_ports.reserve(desired);
        conflicts.add_to(report);
        self.rules.sync(&conflicts.apply(desired), report);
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
            self.prepared_workloads.clear();
        }

        self.user_networks.sync(desired, report);
        Ok(sync)
    }

    /// Adds the routes to the namespaces of workloads that may lack them.
    fn prepare_workloads(
        &mut self,
        before: Option<&Topology>,
        topology: &Topology,
        report: &mut Report,
    ) {
        // Routes and rules contain the gateway's addresses and the MTU of the routing mesh.
        let has_same_host = before.is_some_and(|before| {
            before.gateway == topology.gateway && before.ingress_mtu() == topology.ingress_mtu()
        });
        self.prepared_workloads
            .retain(|id| topology.workloads.contains_key(id));

        for (id, workload) in &topology.workloads {
            let former = before.and_then(|before| before.workloads.get(id));
            if !has_same_host || former != Some(workload) {
                self.prepared_workloads.remove(id);
                if let Some(rules) = self.workload_rules.get_mut(id) {
                    rules.forget();
                }
            }
            if self.prepared_workloads.contains(id) {
                continue;
            }

            match workload_routes::sync(topology, workload) {
                Ok(changes) => {
                    report.changes += changes;
                    self.prepared_workloads.insert(id.clone());
                }
                Err(error) => report.add_failure(FailedObject::Workload(id.clone()), error),
            }
        }
    }

    fn sync_rules_of_workloads(&mut self, desired: &DesiredState, report: &mut Report) {
        let workloads = &desired.topology.workloads;
        self.workload_rules
            .retain(|id, rules| workloads.get(id).is_some_and(|it| rules.is_for(it)));

        for (id, workload) in workloads {
            match self.sync_workload_rules(id, workload, desired) {
                Ok(changes) => report.changes += changes,
                Err(error) => {
                    let failure = DataPlaneFailure::new(FailedObject::Workload(id.clone()), error);
                    report.failures.push(failure.in_part("virtual IPs and NAT"));
                }
            }
        }
    }

    /// Returns the number of changes. After an error, the next pass reads the workload's rules.
    fn sync_workload_rules(
        &mut self,
        id: &WorkloadId,
        workload: &LocalWorkload,
        desired: &DesiredState,
    ) -> Result<usize, NftError> {
        let mut rules = match self.workload_rules.remove(id) {
            Some(rules) => rules,
            None => WorkloadRules::open(workload)?,
        };

        let changes = rules.sync(desired, workload)?;
        self.workload_rules.insert(id.clone(), rules);
        Ok(changes)
    }
}

/// Deletes all links, routes and rules of a data plane from the calling thread's network namespace.
/// Sysctls stay. [Stop](crate::DataPlane::stop) the data plane first. Returns what could not be
/// deleted.
#[must_use]
pub fn remove_all() -> Vec<DataPlaneFailure> {
    let mut failures = Vec::new();

    // The rules go first, so that no new connection is sent to a link that is being deleted.
    let cleared = Nft::open().and_then(|mut nft| {
        nft.clear()?;
        nft.accept_forwarding(&[])
    });
    if let Err(error) = cleared {
        failures.push(DataPlaneFailure::of_host(error));
    }

    let deleted = links::open_netlink()
        .and_then(|netlink| netlink.reconcile(&links::ownership(), &Desired::default()));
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

#[cfg(test)]
mod tests;
