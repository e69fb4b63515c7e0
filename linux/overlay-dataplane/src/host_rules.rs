//! The nf_tables rules of the host's namespace. They are read only if their content is not known.

use std::collections::BTreeSet;

use overlay_linux::nft::{Nft, NftError, Ruleset, TableKey};

use crate::{
    DataPlaneFailure, FailedObject, Layout, PortKey, Report, control_ports, echo, gateway_rules,
    link_names::{GATEWAY_BRIDGE, GATEWAY_LINKS, INGRESS_DEVICE, bridge_name},
    multicast, namespace, path_mtu,
    routing_mesh::{self, Destinations},
    tables::Ports,
    topology::{DataPlaneKind, DesiredState, Topology},
    user_plane_rules,
};

/// Applies the rules, and remembers them.
#[derive(Debug, Default)]
pub(crate) struct HostRules {
    nft: Option<Nft>,
    /// `None` if the rules in the kernel have to be read.
    applied: Option<Rules>,
    /// Why a firewall has no rules that accept the traffic of workloads.
    firewall_failure: Option<DataPlaneFailure>,
}

/// The rules of a desired state. The elements of the published ports are built only when needed,
/// because there may be thousands.
#[derive(Debug)]
struct Rules {
    /// Everything but the elements of the published ports.
    tables: Ruleset,
    /// The devices whose packets the host's firewall must forward.
    forwarded_devices: Vec<String>,
    ports: Ports,
    /// The DNAT targets for each IP version.
    destinations: Vec<Destinations>,
}

impl HostRules {
    /// Makes the next [`sync`](Self::sync) compare all rules with the kernel.
    pub(crate) fn forget(&mut self) {
        self.applied = None;
    }

    /// Whether no other program has changed rules since the last change.
    pub(crate) fn are_unchanged(&mut self) -> bool {
        let Some(nft) = &mut self.nft else {
            return false;
        };
        nft.is_unchanged().unwrap_or(false)
    }

    /// Applies the rules of a state with one transaction. Its links must exist.
    pub(crate) fn sync(&mut self, state: &DesiredState, report: &mut Report) {
        let desired = Rules {
            tables: tables(&state.topology),
            forwarded_devices: forwarded_devices(&state.topology),
            ports: state.tables.ports.clone(),
            destinations: routing_mesh::destinations(&state.topology),
        };
        let outcome = match self.update(&desired) {
            Some(changes) => Ok(changes),
            None => self.reconcile(&desired),
        };

        match outcome {
            Ok(changes) => {
                report.changes += changes;
                report.failures.extend(self.firewall_failure.clone());
                self.applied = Some(desired);
            }
            Err(error) => report.add_failure(FailedObject::Host, error),
        }
    }

    /// Changes only the elements of these ports to those in `ports`. Returns the number of changes;
    /// `None` if nothing was changed, because the kernel has to be read.
    pub(crate) fn update_ports(
        &mut self,
        changed: &BTreeSet<&PortKey>,
        ports: &Ports,
    ) -> Option<usize> {
        if changed.is_empty() {
            return Some(0);
        }
        let applied = self.applied.as_mut()?;

        let mut from = Ruleset::default();
        let mut to = Ruleset::default();
        for port in changed {
            add_port(&mut from, &applied.destinations, &applied.ports, port);
            add_port(&mut to, &applied.destinations, ports, port);
        }
        let changes = try_update(self.nft.as_mut()?, &from, &to)?;

        for &&port in changed {
            applied.ports.set(port, ports.get(&port).cloned());
        }
        Some(changes)
    }

    /// Applies the differences to the known rules. Returns the number of changes; `None` if the
    /// kernel has to be read.
    fn update(&mut self, desired: &Rules) -> Option<usize> {
        let applied = self.applied.take()?;

        // An update neither creates nor deletes tables and sets.
        if !set_names(&applied.tables).eq(set_names(&desired.tables)) {
            return None;
        }
        if applied.forwarded_devices != desired.forwarded_devices {
            return None;
        }

        // The elements of a port also change if one of its hosts or local workloads comes or goes.
        let mut changed = applied.ports.changed_keys(&desired.ports);
        for (port, backends) in desired.ports.iter() {
            let mut versions = applied.destinations.iter().zip(&desired.destinations);
            if !versions.all(|(old, new)| old.has_same_targets(new, backends)) {
                changed.insert(port);
            }
        }

        let mut from = applied.tables;
        let mut to = desired.tables.clone();
        for port in changed {
            add_port(&mut from, &applied.destinations, &applied.ports, port);
            add_port(&mut to, &desired.destinations, &desired.ports, port);
        }
        try_update(self.nft.as_mut()?, &from, &to)
    }

    /// Compares all rules with the kernel, also those in the host's firewall. Returns the number of
    /// changes.
    fn reconcile(&mut self, desired: &Rules) -> Result<usize, NftError> {
        let mut ruleset = desired.tables.clone();
        for port in desired.ports.keys() {
            add_port(&mut ruleset, &desired.destinations, &desired.ports, port);
        }

        let mut nft = match self.nft.take() {
            Some(nft) => nft,
            None => Nft::open()?.with_protection(),
        };
        let mut changes = nft.reconcile(&ruleset)?.ops.len();

        // The sysctl exists only after the first rule has loaded conntrack.
        namespace::shorten_time_wait_timeout();

        self.firewall_failure = None;
        let devices: Vec<&str> = desired
            .forwarded_devices
            .iter()
            .map(String::as_str)
            .collect();
        match nft.accept_forwarding(&devices) {
            Ok(accepted) => changes += accepted.ops.len(),
            Err(error) => {
                let failure = DataPlaneFailure::new(FailedObject::OtherProgram, error);
                let part = "the host's firewall may drop traffic of workloads";
                self.firewall_failure = Some(failure.in_part(part));
            }
        }

        self.nft = Some(nft);
        Ok(changes)
    }
}

fn tables(topology: &Topology) -> Ruleset {
    let mut ruleset = Ruleset::default();
    routing_mesh::add_tables(&mut ruleset, topology);
    multicast::add_tables(&mut ruleset, topology);
    path_mtu::add_table(&mut ruleset, topology);
    echo::add_table(&mut ruleset, topology);
    user_plane_rules::add_tables(&mut ruleset, topology);

    for &ip in topology.gateway.ip_versions() {
        let table = ruleset.table(ip.table(gateway_rules::TABLE));
        gateway_rules::add_chains(table, topology, ip);
        control_ports::add_chains(table, topology, ip);
    }
    ruleset
}

fn forwarded_devices(topology: &Topology) -> Vec<String> {
    let mut devices = [GATEWAY_BRIDGE, GATEWAY_LINKS, INGRESS_DEVICE]
        .map(str::to_owned)
        .to_vec();

    // With `br_netfilter`, which Docker loads, the firewall also sees the frames within a bridge.
    for network in topology.overlays.values() {
        if network.data_plane == DataPlaneKind::Kernel(Layout::Bridge) {
            devices.push(bridge_name(network.vni).to_string());
        }
    }
    devices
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

fn set_names(ruleset: &Ruleset) -> impl Iterator<Item = (&TableKey, Vec<&String>)> {
    let tables = ruleset.tables.iter();
    tables.map(|(key, table)| (key, table.sets.keys().collect()))
}
