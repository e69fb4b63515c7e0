//! The desired rules of the host's namespace, in fragments that are rebuilt only when a change touches them.
//!
//! The whole ruleset is the union of the fragments, plus the elements for remote endpoints and for the backends of
//! published ports. Those grow with the cluster, so they are not stored but derived from the [`Tables`] on demand.
//!
//! No chain may list all workloads, since it would be written again whenever one comes or goes. Shared chains
//! look them up in named sets instead, to which each fragment adds its own elements.
//!
//! [`Tables`]: crate::model::tables::Tables

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use overlay_linux::{
    firewall::Firewall,
    nft::{Fragments, Ruleset},
};

use crate::{
    NetworkId, PortKey,
    kernel::{
        boundary::{self, Finisher},
        echo_device, host_access,
        link_indexes::LinkIndexes,
        links::RouteClaims,
        masquerade,
        routing_mesh::{
            self, forward_chains,
            input_rules::{self, Admission},
        },
        steering, switch, tunnel_traffic,
    },
    model::topology::{DesiredState, Mode, OverlayNetwork, Topology},
};

/// The host's rules for one desired state.
#[derive(Debug, Default)]
pub(super) struct RuleFragments {
    union: Fragments<Fragment>,
    /// `None` if it could not be prepared, which keeps the devices of all workloads closed.
    finisher: Option<Finisher>,
    host_routes: RouteClaims,
    /// The host's firewall, as it was last read. Call [`follow_firewall`](Self::follow_firewall) after changing
    /// this or the admission.
    pub(super) firewall: Option<Firewall>,
    pub(super) admission: Admission,
    /// How many fragments have been built so far.
    #[cfg(test)]
    pub(super) built: usize,
}

/// What a group of chains and elements belongs to.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Fragment {
    /// The checkpoints, the routing mesh and everything else that exists once.
    Host,
    /// The chains that the access policies of all ports and workloads share.
    Policies,
    /// The chains that are derived from the host's firewall.
    Firewall,
    Network(NetworkId),
    /// The limits of a published port.
    Port(PortKey),
    Namespace(u64),
}

impl RuleFragments {
    /// Rebuilds every fragment. The rules are usable even if the finisher fails, which is what the error is about.
    pub(super) fn rebuild(
        &mut self,
        state: &DesiredState,
        indexes: &LinkIndexes,
    ) -> io::Result<()> {
        let finisher = Finisher::prepare(indexes);
        self.finisher = finisher.as_ref().ok().copied();
        self.host_routes = RouteClaims::of(&state.topology);

        let all = self.all(&state.topology);
        self.build(all, state, indexes);
        finisher.map(drop)
    }

    /// Rebuilds the fragments that differ between the two states. Returns the old and the new version of
    /// whatever has changed.
    pub(super) fn update(
        &mut self,
        before: &DesiredState,
        after: &DesiredState,
        indexes: &LinkIndexes,
    ) -> (Ruleset, Ruleset) {
        let mut stale = touched_by_ports(before, after);
        let mut networks: BTreeSet<&NetworkId> =
            before.tables.remote.changed_keys(&after.tables.remote);
        if before.topology != after.topology {
            stale.append(&mut self.touched_by_topology(&before.topology, &after.topology));
            networks.extend(
                before
                    .topology
                    .overlays
                    .changed_keys(&after.topology.overlays),
            );
        }

        let ports = changed_backends(before, after);
        if stale.is_empty() && ports.is_empty() && networks.is_empty() {
            return Default::default();
        }

        let (mut from, mut to) = self.build(stale, after, indexes);
        for port in ports {
            add_backends(&mut from, before, *port);
            add_backends(&mut to, after, *port);
        }
        for id in networks {
            boundary::add_remote_addresses(&mut from, id, before, Some(after));
            boundary::add_remote_addresses(&mut to, id, after, Some(before));
        }
        (from, to)
    }

    /// Like [`update`](Self::update), for the chains that are derived from the firewall.
    pub(super) fn follow_firewall(
        &mut self,
        state: &DesiredState,
        indexes: &LinkIndexes,
    ) -> (Ruleset, Ruleset) {
        self.build([Fragment::Firewall].into(), state, indexes)
    }

    /// All rules, for the state that the fragments were last built from.
    pub(super) fn to_ruleset(&self, state: &DesiredState) -> Ruleset {
        let mut ruleset = self.union.to_ruleset();
        for port in state.tables.ports.keys() {
            add_backends(&mut ruleset, state, *port);
        }
        for id in state.topology.overlays.keys() {
            boundary::add_remote_addresses(&mut ruleset, id, state, None);
        }
        ruleset
    }

    /// The fragments that exist, or that a topology needs.
    fn all(&self, topology: &Topology) -> BTreeSet<Fragment> {
        let mut all = BTreeSet::from([Fragment::Host, Fragment::Policies, Fragment::Firewall]);
        all.extend(self.union.keys().cloned());
        all.extend(topology.overlays.keys().cloned().map(Fragment::Network));
        all.extend(topology.namespaces.keys().copied().map(Fragment::Namespace));

        let restricted = Mode::BOTH
            .iter()
            .flat_map(|mode| topology.restricted_ports(*mode).keys());
        all.extend(
            restricted
                .chain(topology.publish_on.keys())
                .copied()
                .map(Fragment::Port),
        );
        all
    }

    fn touched_by_topology(&mut self, before: &Topology, after: &Topology) -> BTreeSet<Fragment> {
        let changes = after.changes_since(before);
        if changes.host_wide {
            self.host_routes = RouteClaims::of(after);
            return self.all(after);
        }

        // Only one namespace gets the host's route to an address, so another may gain or lose it.
        let rivals = self
            .host_routes
            .rivals([before, after], &changes.namespaces);
        self.host_routes
            .update([before, after], &changes.namespaces);

        let mut stale = BTreeSet::from_iter(rivals.into_iter().map(Fragment::Namespace));
        if !has_same_policies_fragment(before, after) {
            stale.insert(Fragment::Policies);
        }
        if !has_same_host_fragment(before, after) {
            stale.insert(Fragment::Host);
        }
        stale.extend(changes.overlays.into_iter().map(Fragment::Network));
        stale.extend(changes.namespaces.into_iter().map(Fragment::Namespace));

        stale.extend(changed_keys(&before.publish_on, &after.publish_on).map(Fragment::Port));
        for mode in Mode::BOTH {
            let ports = changed_keys(before.restricted_ports(mode), after.restricted_ports(mode));
            stale.extend(ports.map(Fragment::Port));
        }

        stale
    }

    fn build(
        &mut self,
        fragments: BTreeSet<Fragment>,
        state: &DesiredState,
        indexes: &LinkIndexes,
    ) -> (Ruleset, Ruleset) {
        #[cfg(test)]
        {
            self.built += fragments.len();
        }

        for fragment in fragments {
            let rules = self.rules_of(&fragment, state, indexes);
            self.union.replace(fragment, rules);
        }
        self.union.take_changes()
    }

    /// Empty if the fragment's object is gone.
    fn rules_of(
        &self,
        fragment: &Fragment,
        state: &DesiredState,
        indexes: &LinkIndexes,
    ) -> Ruleset {
        let topology = &*state.topology;
        let mut rules = Ruleset::default();

        match fragment {
            Fragment::Host => {
                boundary::add_tables(&mut rules, topology, indexes, self.finisher);
                switch::add_map(&mut rules);
                masquerade::add_tables(&mut rules, topology);
                routing_mesh::add_tables(&mut rules, topology);
                routing_mesh::unserved::add_chains(&mut rules, state);
                echo_device::add_chain(&mut rules, topology, indexes);
                tunnel_traffic::add_tables(&mut rules, topology);
                steering::add_table(&mut rules, topology);
                if let Some(ingress) = &topology.ingress {
                    add_tunnel(&mut rules, topology, &ingress.network);
                }
            }
            Fragment::Firewall => {
                let firewall = self.firewall.as_ref();
                input_rules::add_chains(&mut rules, firewall, topology.gateway, self.admission);
                forward_chains::add_base_chains(&mut rules, firewall, topology);
            }
            Fragment::Policies => boundary::add_policies(&mut rules, topology),
            Fragment::Network(id) => {
                if let Some(network) = topology.overlays.get(id) {
                    boundary::add_network(&mut rules, network, indexes);
                    switch::add_network(&mut rules, network);
                    add_tunnel(&mut rules, topology, network);
                }
            }
            Fragment::Port(port) => {
                boundary::add_port(&mut rules, topology, *port);
                masquerade::add_port(&mut rules, topology, *port);
            }
            Fragment::Namespace(inode) => {
                if let Some(namespace) = topology.namespaces.get(inode) {
                    let mut routes =
                        Vec::from_iter(host_access::wanted_routes(topology, namespace).into_keys());
                    routes.retain(|dest| self.host_routes.owner(*dest) == Some(*inode));

                    boundary::add_namespace(&mut rules, topology, namespace);
                    boundary::add_guards(
                        &mut rules,
                        topology,
                        namespace,
                        indexes,
                        self.finisher,
                        &routes,
                    );
                    switch::add_namespace(&mut rules, topology, namespace, indexes);
                    routing_mesh::add_namespace(&mut rules, state, namespace, indexes);
                }
            }
        }
        rules
    }
}

/// Whether [`Fragment::Host`] is the same in two topologies that differ in nothing host-wide.
fn has_same_host_fragment(one: &Topology, other: &Topology) -> bool {
    let features = |topology: &Topology| {
        [
            topology.user_space_networks().next().is_some(),
            topology.gro_port().is_some(),
            topology.census.host_taps > 0,
            topology.publish_on.is_empty(),
            topology
                .port_access
                .values()
                .any(|access| access.outside.is_some()),
        ]
    };

    features(one) == features(other)
        && one.service_ports == other.service_ports
        && one.kept_ports == other.kept_ports
        && one.contested_ports == other.contested_ports
}

/// Likewise for [`Fragment::Policies`].
fn has_same_policies_fragment(one: &Topology, other: &Topology) -> bool {
    let has_same_lists = |mode: Mode| {
        one.census.has_allow_to(mode) == other.census.has_allow_to(mode)
            && one.restricted_ports(mode) == other.restricted_ports(mode)
    };
    Mode::BOTH.into_iter().all(has_same_lists)
        && one.kept_ports == other.kept_ports
        && one.probes == other.probes
}

/// The fragments that depend on whether a service's port has backends.
fn touched_by_ports(before: &DesiredState, after: &DesiredState) -> BTreeSet<Fragment> {
    let mut stale = BTreeSet::new();
    let mut added_or_removed = BTreeSet::new();
    for &port in before.tables.ports.changed_keys(&after.tables.ports) {
        if before.tables.is_served(port) != after.tables.is_served(port) {
            stale.insert(Fragment::Host);
        }
        if before.tables.ports.contains_key(&port) != after.tables.ports.contains_key(&port) {
            added_or_removed.insert(port);
        }
    }

    // A service's port takes the place of a host port with the same number.
    if !added_or_removed.is_empty() {
        for workload in after.topology.workloads.values() {
            if workload
                .host_ports
                .iter()
                .any(|port| added_or_removed.contains(&port.key()))
            {
                stale.insert(Fragment::Namespace(workload.netns.inode()));
            }
        }
    }
    stale
}

/// The ports of services whose elements may differ.
fn changed_backends<'s>(
    before: &'s DesiredState,
    after: &'s DesiredState,
) -> BTreeSet<&'s PortKey> {
    let mut ports = before.tables.ports.changed_keys(&after.tables.ports);

    // The elements of a port also change if one of its hosts or local workloads comes or goes.
    if routing_mesh::may_have_other_targets(&before.topology, &after.topology) {
        for (port, backends) in &after.tables.ports {
            let mut versions = routing_mesh::destinations(&before.topology)
                .zip(routing_mesh::destinations(&after.topology));
            if !versions.all(|(old, new)| old.has_same_targets(&new, backends)) {
                ports.insert(port);
            }
        }
    }
    ports
}

fn add_backends(ruleset: &mut Ruleset, state: &DesiredState, port: PortKey) {
    if let Some(backends) = state.tables.ports.get(&port) {
        for version in routing_mesh::destinations(&state.topology) {
            version.add_port(ruleset, port, backends);
        }
    }
}

fn add_tunnel(ruleset: &mut Ruleset, topology: &Topology, network: &OverlayNetwork) {
    tunnel_traffic::add_network(ruleset, topology, network);
    steering::add_network(ruleset, topology, network);
}

/// The keys that only one of the maps has, or whose values differ. Some are listed twice.
fn changed_keys<'m, K: Copy + Ord, V: PartialEq>(
    one: &'m BTreeMap<K, V>,
    other: &'m BTreeMap<K, V>,
) -> impl Iterator<Item = K> {
    let keys = one.keys().chain(other.keys());
    keys.filter(|key| one.get(key) != other.get(key)).copied()
}
