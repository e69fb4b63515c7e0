//! The nf_tables rules in the host's namespace, updated incrementally where possible.

use std::collections::BTreeSet;

use overlay_linux::{
    firewall::Firewall,
    nft::{self, Nft, NftError, Ruleset, TableKey},
};

use crate::{
    DataPlaneFailure, FailedObject, PortKey, Report,
    kernel::{
        boundary::{self, Finisher, RemoteAddresses, SourceGuards},
        echo_device, firewalld,
        link_indexes::LinkIndexes,
        masquerade,
        routing_mesh::{
            self, Destinations, forward_chains,
            input_rules::{self, Admission},
        },
        steering, switch, tunnel_traffic,
    },
    model::{gateway::GatewayBridge, tables::Ports, topology::DesiredState},
};

/// Applies the host's rules and caches what was applied.
#[derive(Debug, Default)]
pub(crate) struct HostRules {
    nft: Option<Nft>,
    /// `None` if the rules in the kernel have to be read.
    applied: Option<Rules>,
    /// The host's firewall, as it was last read.
    firewall: Option<Firewall>,
    /// Why the host's firewall could not be read, or opened for the traffic of workloads.
    firewall_failure: Option<DataPlaneFailure>,
    zone: firewalld::Zone,
    /// Whether a full comparison had to change the rules for published ports.
    has_repaired_ports: bool,
}

/// The rules of a desired state. The parts that grow with the cluster are kept as data, and are
/// turned into rules and elements only where they have changed.
#[derive(Debug)]
struct Rules {
    /// The rules that are not generated from the fields below.
    tables: Ruleset,
    gateway: GatewayBridge,
    indexes: LinkIndexes,
    guards: SourceGuards,
    remote_addresses: RemoteAddresses,
    ports: Ports,
    /// The DNAT targets for each IP version.
    destinations: Vec<Destinations>,
    finisher_failure: Option<DataPlaneFailure>,
}

impl HostRules {
    /// Makes the next [`sync`](Self::sync) compare all rules with the kernel.
    pub(crate) fn forget(&mut self) {
        self.applied = None;
    }

    /// Whether the rules of published ports had to be repaired since the last call.
    pub(crate) fn take_has_repaired_ports(&mut self) -> bool {
        std::mem::take(&mut self.has_repaired_ports)
    }

    /// The only socket that may change the host's tables, once they have been applied.
    pub(crate) const fn socket(&mut self) -> Option<&mut Nft> {
        self.nft.as_mut()
    }

    /// Whether the host's firewall could not be read or opened, which only a full comparison tries again.
    pub(crate) const fn has_firewall_failure(&self) -> bool {
        self.firewall_failure.is_some()
    }

    /// Whether the ruleset is untouched since our last transaction.
    pub(crate) fn are_unchanged(&mut self) -> bool {
        let Some(nft) = &mut self.nft else {
            return false;
        };
        nft.is_unchanged().unwrap_or(false)
    }

    /// Applies the rules for `state` in one transaction and returns whether that succeeded. The
    /// links that they refer to must already exist.
    pub(crate) fn sync(
        &mut self,
        state: &DesiredState,
        indexes: &LinkIndexes,
        report: &mut Report,
    ) -> bool {
        let mut desired = Rules::new(state, indexes.clone());
        let outcome = match self.update(&desired) {
            Some(changes) => Ok(changes),
            None => {
                // If another program has just deleted a link, its chain would fail the whole transaction.
                let indexes = LinkIndexes::read(&state.topology);
                if indexes != desired.indexes {
                    desired = Rules::new(state, indexes);
                }
                self.reconcile(&desired)
            }
        };
        report.failures.extend(desired.finisher_failure.take());

        match outcome {
            Ok(changes) => {
                report.changes += changes;
                report.failures.extend(self.firewall_failure.clone());
                self.applied = Some(desired);
            }
            Err(error) => report.add_failure(FailedObject::Host, error),
        }
        self.applied.is_some()
    }

    /// Updates only the set elements derived from endpoints: the `changed` ports and the remote
    /// addresses. Returns the number of changes, or `None` if a full comparison is needed instead.
    pub(crate) fn update_elements(
        &mut self,
        changed: &BTreeSet<&PortKey>,
        state: &DesiredState,
    ) -> Option<usize> {
        let applied = self.applied.as_mut()?;
        let ports = &state.tables.ports;
        let addresses = RemoteAddresses::new(&state.topology, &state.tables);

        let mut from = Ruleset::default();
        let mut to = Ruleset::default();
        for port in changed {
            add_port(&mut from, &applied.destinations, &applied.ports, port);
            add_port(&mut to, &applied.destinations, ports, port);
        }
        applied
            .remote_addresses
            .add_elements(&mut from, Some(&addresses));
        addresses.add_elements(&mut to, Some(&applied.remote_addresses));

        let mut changes = 0;
        if from != to {
            changes = try_update(self.nft.as_mut()?, &from, &to)?;
        }

        applied.remote_addresses = addresses;
        for &&port in changed {
            applied.ports.set(port, ports.get(&port).cloned());
        }
        Some(changes)
    }

    /// Applies the difference from the cached rules. Returns the number of changes, or `None` if a
    /// full comparison is needed instead.
    fn update(&mut self, desired: &Rules) -> Option<usize> {
        let applied = self.applied.take()?;

        // An incremental update cannot create or delete tables and sets, or resize a set.
        if !set_sizes(&applied.tables).eq(set_sizes(&desired.tables)) {
            return None;
        }
        if desired.indexes.has_replaced_links(&applied.indexes) {
            return None;
        }

        // The elements of a port also change if one of its hosts or local workloads comes or goes.
        let mut changed = applied.ports.changed_keys(&desired.ports);
        for (port, backends) in desired.ports.iter() {
            if !applied
                .destinations
                .iter()
                .zip(&desired.destinations)
                .all(|(old, new)| old.has_same_targets(new, backends))
            {
                changed.insert(port);
            }
        }

        // Build partial rulesets that contain only the ports, guards and addresses that differ.
        let mut from = applied.tables;
        let mut to = desired.tables.clone();
        for port in changed {
            add_port(&mut from, &applied.destinations, &applied.ports, port);
            add_port(&mut to, &desired.destinations, &desired.ports, port);
        }

        applied.guards.add_chains(&mut from, Some(&desired.guards));
        desired.guards.add_chains(&mut to, Some(&applied.guards));
        applied
            .remote_addresses
            .add_elements(&mut from, Some(&desired.remote_addresses));
        desired
            .remote_addresses
            .add_elements(&mut to, Some(&applied.remote_addresses));

        try_update(self.nft.as_mut()?, &from, &to)
    }

    /// Compares all our rules with the kernel, including those in the host's firewall, and returns
    /// the number of changes made.
    fn reconcile(&mut self, desired: &Rules) -> Result<usize, NftError> {
        let mut nft = match self.nft.take() {
            Some(nft) => nft,
            None => Nft::open()?.with_protection(),
        };
        let mut apply = |admission| self.apply(&mut nft, desired, admission);
        let applied = match apply(Admission::ByTranslation) {
            // Rules that we have not written must not keep all the others from being applied.
            Err(error) if !matches!(error, NftError::Busy { .. }) => {
                let applied = apply(Admission::Nobody)?;
                let part = "cannot apply the firewall's input rules to published ports, which therefore stay closed";
                self.firewall_failure =
                    Some(DataPlaneFailure::new(FailedObject::OtherProgram, error).in_part(part));
                applied
            }
            outcome => outcome?,
        };
        let mut changes = applied.ops.len();
        self.has_repaired_ports |= applied
            .tables
            .iter()
            .any(|table| table.name == routing_mesh::TABLE);

        // Our own tables are in place even if this fails, so remember the failure and report it
        // with every pass instead of failing this one.
        let mut failure = None;
        match nft.accept_forwarding(&firewalld::DEVICES) {
            Ok(accepted) => changes += accepted.ops.len(),
            Err(error) => failure = Some(DataPlaneFailure::new(FailedObject::OtherProgram, error)),
        }
        if let Err(error) = self.zone.join(&mut nft) {
            failure = Some(DataPlaneFailure::new(FailedObject::OtherProgram, error));
        }
        let part = "the host's firewall may drop traffic of workloads";
        if let Some(failure) = failure {
            self.firewall_failure = Some(failure.in_part(part));
        }

        self.nft = Some(nft);
        Ok(changes)
    }

    /// Applies all rules, together with the chains that depend on the host's firewall.
    fn apply(
        &mut self,
        nft: &mut Nft,
        desired: &Rules,
        admission: Admission,
    ) -> Result<nft::Report, NftError> {
        nft.reconcile_with(|| {
            self.firewall_failure = self.read_firewall().err();
            let firewall = self.firewall.as_ref();

            let mut ruleset = desired.to_ruleset();
            input_rules::add_chains(&mut ruleset, firewall, desired.gateway, admission);
            forward_chains::add_base_chains(&mut ruleset, firewall, desired.gateway);
            ruleset
        })
    }

    /// Keeps the previous rules if this fails.
    fn read_firewall(&mut self) -> Result<(), DataPlaneFailure> {
        let part = "cannot read the host's firewall, whose input rules apply to published ports";
        let mut firewall = Firewall::read().map_err(|error| {
            DataPlaneFailure::new(FailedObject::OtherProgram, error).in_part(part)
        })?;

        firewall.read_input_sets();
        self.firewall = Some(firewall);
        Ok(())
    }
}

impl Rules {
    fn new(state: &DesiredState, indexes: LinkIndexes) -> Self {
        let finisher = Finisher::prepare(&indexes);
        let guards = SourceGuards::new(&state.topology, &indexes, finisher.as_ref().ok().copied());

        let part = "cannot finish the checksums of workloads, so their frames are dropped";
        Self {
            tables: tables(state, &indexes, &guards),
            gateway: state.topology.gateway,
            guards,
            indexes,
            remote_addresses: RemoteAddresses::new(&state.topology, &state.tables),
            ports: state.tables.ports.clone(),
            destinations: routing_mesh::destinations(&state.topology),
            finisher_failure: finisher
                .err()
                .map(|error| DataPlaneFailure::of_host(error).in_part(part)),
        }
    }

    fn to_ruleset(&self) -> Ruleset {
        let mut ruleset = self.tables.clone();
        for port in self.ports.keys() {
            add_port(&mut ruleset, &self.destinations, &self.ports, port);
        }
        self.guards.add_chains(&mut ruleset, None);
        self.remote_addresses.add_elements(&mut ruleset, None);
        ruleset
    }
}

fn tables(state: &DesiredState, indexes: &LinkIndexes, guards: &SourceGuards) -> Ruleset {
    let topology = &*state.topology;
    let mut ruleset = Ruleset::default();
    boundary::add_tables(&mut ruleset, topology, indexes);
    guards.add_dispatch(&mut ruleset, indexes);
    switch::add_chains(&mut ruleset, topology, indexes);
    masquerade::add_tables(&mut ruleset, topology);
    routing_mesh::add_tables(&mut ruleset, topology, indexes);
    routing_mesh::unserved::add_chains(&mut ruleset, state);
    echo_device::add_chain(&mut ruleset, topology, indexes);
    tunnel_traffic::add_tables(&mut ruleset, topology);
    steering::add_table(&mut ruleset, topology);
    ruleset
}

/// Adds the elements of a port, if it is one of `ports`.
fn add_port(ruleset: &mut Ruleset, destinations: &[Destinations], ports: &Ports, port: &PortKey) {
    let Some(backends) = ports.get(port) else {
        return;
    };
    for version in destinations {
        version.add_port(ruleset, *port, backends);
    }
}

/// Returns the number of changes; `None` if nothing was changed because of an error.
fn try_update(nft: &mut Nft, from: &Ruleset, to: &Ruleset) -> Option<usize> {
    match nft.update(from, to) {
        Ok(report) => Some(report.ops.len()),
        Err(error) => {
            tracing::debug!(%error, "all rules have to be compared");
            None
        }
    }
}

fn set_sizes(ruleset: &Ruleset) -> impl Iterator<Item = (&TableKey, Vec<(&String, Option<u32>)>)> {
    ruleset.tables.iter().map(|(key, table)| {
        let sizes = table.sets.iter().map(|(name, set)| (name, set.size));
        (key, sizes.collect())
    })
}
