//! The nf_tables rules of the node's namespace. They are read only if their content is not known.

use std::sync::Arc;

use overlay_lb::swarm::PortKey;
use overlay_linux::nft::{Nft, NftError, Ruleset, TableKey};

use super::{
    desired_state::DesiredState,
    direct_tasks, host,
    link_names::{GATEWAY_BRIDGE, INGRESS_DEVICE},
    published_ports::{PortBackends, PortChanges, Ports},
    report::{DataPlaneFailure, SyncReport},
    routing_mesh::{self, Destinations},
    user_plane_rules,
};

/// Applies the rules, and remembers them.
#[derive(Debug, Default)]
pub(super) struct NodeRules {
    nft: Option<Nft>,
    /// `None`: the rules in the kernel are not known.
    applied: Option<Rules>,
    /// The published ports in the kernel.
    ports: Ports,
    /// Why a firewall has no rules that accept the traffic of tasks.
    firewall_failure: Option<DataPlaneFailure>,
}

/// Everything but the published ports.
#[derive(Debug)]
struct Rules {
    tables: Ruleset,
    /// Where connections to published ports are translated to, for each IP version.
    destinations: Vec<Destinations>,
}

impl NodeRules {
    pub(super) const fn ports(&self) -> &Ports {
        &self.ports
    }

    /// The next [`sync`](Self::sync) compares all rules with the kernel.
    pub(super) fn forget(&mut self) {
        self.applied = None;
    }

    /// Whether no other program has changed rules since the last change.
    pub(super) fn are_unchanged(&mut self) -> bool {
        self.nft
            .as_mut()
            .is_some_and(|nft| nft.is_unchanged().unwrap_or_default())
    }

    /// Applies the rules of a state with one transaction. Its links must exist.
    pub(super) fn sync(&mut self, state: &DesiredState, report: &mut SyncReport) {
        let mut tables = routing_mesh::ruleset(state);
        direct_tasks::add_table(&mut tables, state);
        user_plane_rules::add_tables(&mut tables, state);
        let desired = Rules {
            tables,
            destinations: routing_mesh::destinations(state),
        };
        match self
            .update(&desired, state)
            .map_or_else(|| self.reconcile(&desired, state), Ok)
        {
            Ok(steps) => {
                report.steps += steps;
                report.failures.extend(self.firewall_failure.clone());
                self.applied = Some(desired);
                self.ports.clone_from(&state.published_ports);
            }
            Err(error) => report.failures.push(DataPlaneFailure::of_node(error)),
        }
    }

    /// Changes only these ports. Returns false and changes nothing if the rules in the kernel are
    /// not known.
    pub(super) fn update_ports(&mut self, PortChanges(changes): &PortChanges) -> bool {
        let (Some(applied), Some(nft)) = (&self.applied, &mut self.nft) else {
            return false;
        };
        let (mut from, mut to) = (Ruleset::default(), Ruleset::default());
        for (port, backends) in changes {
            add_ports(
                &mut from,
                &applied.destinations,
                Some(port).zip(self.ports.get(port)),
            );
            add_ports(
                &mut to,
                &applied.destinations,
                Some(port).zip(backends.as_ref()),
            );
        }
        if try_update(nft, &from, &to).is_none() {
            return false;
        }
        for (port, backends) in changes {
            self.ports.set(*port, backends.clone());
        }
        true
    }

    /// Applies the differences to the known rules. Returns the number of steps; `None` if the
    /// kernel has to be read.
    fn update(&mut self, desired: &Rules, state: &DesiredState) -> Option<usize> {
        let Rules {
            tables: mut from,
            destinations,
        } = self.applied.take()?;
        let versions = destinations.iter().zip(&desired.destinations);
        if !set_names(&from).eq(set_names(&desired.tables))
            || !versions.clone().all(|(old, new)| old.has_same_nodes(new))
        {
            return None;
        }
        let mut to = desired.tables.clone();
        for (ruleset, destinations, ports, others) in [
            (
                &mut from,
                &destinations,
                &self.ports,
                &state.published_ports,
            ),
            (
                &mut to,
                &desired.destinations,
                &state.published_ports,
                &self.ports,
            ),
        ] {
            let changed = ports.iter().filter(|(port, backends)| {
                others.get(port) != Some(backends)
                    || !versions
                        .clone()
                        .all(|(old, new)| old.has_same_tasks(new, backends))
            });
            add_ports(ruleset, destinations, changed);
        }
        try_update(self.nft.as_mut()?, &from, &to)
    }

    /// Compares all rules with the kernel, also those in the host's firewall. Returns the number of
    /// steps.
    fn reconcile(&mut self, desired: &Rules, state: &DesiredState) -> Result<usize, NftError> {
        let mut ruleset = desired.tables.clone();
        add_ports(
            &mut ruleset,
            &desired.destinations,
            state.published_ports.iter(),
        );
        let mut nft = match self.nft.take() {
            Some(nft) => nft,
            None => Nft::open()?.with_protection(),
        };
        let steps = nft.reconcile(&ruleset)?.ops.len();
        host::shorten_time_wait_timeout();
        let devices = if ruleset.tables.is_empty() {
            &[][..]
        } else {
            &[GATEWAY_BRIDGE, INGRESS_DEVICE]
        };
        let accepted = self.nft.insert(nft).accept_forwarding(devices);
        self.firewall_failure = accepted.as_ref().err().map(|error| {
            DataPlaneFailure::of_others(format!(
                "the host's firewall may drop traffic of tasks: {error}"
            ))
        });
        Ok(steps + accepted.map_or(0, |accepted| accepted.ops.len()))
    }
}

fn add_ports<'p>(
    ruleset: &mut Ruleset,
    destinations: &[Destinations],
    ports: impl IntoIterator<Item = (&'p PortKey, &'p Arc<PortBackends>)>,
) {
    for (port, backends) in ports {
        destinations
            .iter()
            .for_each(|destinations| destinations.add_port(ruleset, *port, backends));
    }
}

/// Returns the number of steps; `None` if nothing was changed because of an error.
fn try_update(nft: &mut Nft, from: &Ruleset, to: &Ruleset) -> Option<usize> {
    let report = nft
        .update(from, to)
        .inspect_err(|error| tracing::debug!(%error, "all rules have to be compared"));
    Some(report.ok()?.ops.len())
}

/// The tables and their sets, which an update neither creates nor deletes.
fn set_names(ruleset: &Ruleset) -> impl Iterator<Item = (&TableKey, Vec<&String>)> {
    ruleset
        .tables
        .iter()
        .map(|(key, table)| (key, table.sets.keys().collect()))
}
