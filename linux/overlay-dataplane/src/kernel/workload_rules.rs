//! The nf_tables rules in a workload's namespace, updated incrementally where possible.

use std::{collections::BTreeMap, net::IpAddr};

use overlay_lb::swarm::{ServicePolicy, VirtualIp};
use overlay_linux::{
    link::LinkName,
    netns::NetNs,
    nft::{
        BaseChain, Chain, Field, Hook, NatTarget, Nft, NftError, Reject, Rule, Ruleset, Statement,
        Table, TableKey, Verdict, VipServers,
    },
};

use crate::{
    dns,
    kernel::{boundary, host::link_index, host_access, routing_mesh::delivery},
    model::{
        ip_fields::IpFields,
        link_names::{gateway_link_name, overlay_link_name},
        tables::{Members, VirtualIps},
        topology::{DesiredState, LocalNamespace, Topology},
    },
};

/// Applies one namespace's rules and caches what was applied.
#[derive(Debug, Default)]
pub(crate) struct WorkloadRules {
    /// Opened when it is needed.
    nft: Option<Nft>,
    /// `None` if the kernel has to be read.
    applied: Option<Elements>,
}

/// The part of the rules that is derived from endpoints.
#[derive(Debug)]
struct Elements {
    /// The VIPs of each network.
    vips: Vec<VirtualIps>,
    /// The possible clients of each protected interface.
    members: Vec<Members>,
    /// The possible destinations of each confined interface.
    neighbours: Vec<Members>,
}

impl Elements {
    fn new(state: &DesiredState, namespace: &LocalNamespace) -> Self {
        Self {
            vips: state.vips_of(namespace).cloned().collect(),
            members: namespace
                .protected_interfaces()
                .map(|protected| state.members_of(protected.interface))
                .collect(),
            neighbours: namespace
                .confined_interfaces()
                .map(|interface| state.members_of(interface))
                .collect(),
        }
    }
}

impl WorkloadRules {
    /// Gives up the socket. Without it, every check reads the rules again.
    pub(crate) const fn take_socket(&mut self) -> Option<Nft> {
        self.nft.take()
    }

    /// Makes the next [`sync`](Self::sync) compare all rules with the kernel.
    pub(crate) fn forget(&mut self) {
        self.applied = None;
    }

    /// If another program has changed rules, makes the next [`sync`](Self::sync) compare all of
    /// them with the kernel.
    pub(crate) fn forget_if_changed(&mut self) {
        if !self.are_unchanged() {
            self.applied = None;
        }
    }

    /// Whether the ruleset is untouched since our last transaction.
    pub(crate) fn are_unchanged(&mut self) -> bool {
        self.nft
            .as_mut()
            .is_some_and(|nft| nft.is_unchanged().unwrap_or(false))
    }

    /// Applies the rules of the namespace with one transaction. Returns the number of
    /// changes.
    pub(crate) fn sync(
        &mut self,
        state: &DesiredState,
        namespace: &LocalNamespace,
        default_sources: &[IpAddr],
    ) -> Result<usize, NftError> {
        let desired = Elements::new(state, namespace);

        let changes = match self.update(namespace, &desired) {
            Some(changes) => changes,
            None => {
                let rules = ruleset(&state.topology, namespace, &desired, default_sources);
                self.socket(&namespace.netns)?.reconcile(&rules)?.ops.len()
            }
        };

        self.applied = Some(desired);
        Ok(changes)
    }

    /// Whether the last [`sync`](Self::sync) has succeeded, and nothing has cast doubt on it since.
    pub(crate) const fn are_applied(&self) -> bool {
        self.applied.is_some()
    }

    /// Applies the rules before a protected interface is created. Processes in the namespace may
    /// already be running, and would otherwise be open to everyone for a moment.
    pub(crate) fn protect(
        &mut self,
        state: &DesiredState,
        namespace: &LocalNamespace,
        default_sources: &[IpAddr],
    ) -> Result<(), NftError> {
        if !namespace
            .protected_interfaces()
            .any(|interface| is_missing(&overlay_link_name(&namespace.netns, interface.interface)))
        {
            return Ok(());
        }

        let elements = Elements::new(state, namespace);
        let mut rules = ruleset(&state.topology, namespace, &elements, default_sources);

        // A netdev chain needs its device, so it has to wait until the link exists.
        if is_missing(&gateway_link_name(&namespace.netns)) {
            rules.tables.remove(&TableKey::netdev(GATEWAY_TABLE));
        }

        // These rules may be incomplete, so the `sync` that follows has to compare all of them.
        self.applied = None;
        self.socket(&namespace.netns)?.reconcile(&rules).map(drop)
    }

    /// Updates only the elements that differ. Returns the number of changes, or `None` if a full
    /// comparison is needed instead.
    fn update(&mut self, namespace: &LocalNamespace, desired: &Elements) -> Option<usize> {
        // Taking the cache means that any failure from here on leads to a full comparison.
        let applied = self.applied.take()?;
        if applied.vips.len() != desired.vips.len() {
            return None;
        }

        let mut changed = Vec::new();
        for (old, new) in applied.vips.iter().zip(&desired.vips) {
            changed.extend(old.changed_keys(new));
        }

        // The first VIP of an IP version creates a table, which an update cannot do.
        if !changed.is_empty() && ip_versions(&applied.vips) != ip_versions(&desired.vips) {
            return None;
        }

        // Build two partial rulesets with only the changed entries, so that the cost depends on the
        // size of the change rather than on the number of services.
        let mut from = entries(&applied.vips, &changed);
        let mut to = entries(&desired.vips, &changed);
        let members = applied.members.iter().zip(&desired.members);
        for (interface, (old, new)) in namespace.protected_interfaces().zip(members) {
            boundary::add_client_elements(&mut from, interface, old, new);
            boundary::add_client_elements(&mut to, interface, new, old);
        }
        let neighbours = applied.neighbours.iter().zip(&desired.neighbours);
        for (interface, (old, new)) in namespace.confined_interfaces().zip(neighbours) {
            boundary::add_neighbour_elements(&mut from, interface, old, new);
            boundary::add_neighbour_elements(&mut to, interface, new, old);
        }
        if from == to {
            return Some(0);
        }

        let report = self
            .socket(&namespace.netns)
            .ok()?
            .update(&from, &to)
            .ok()?;
        Some(report.ops.len())
    }

    fn socket(&mut self, netns: &NetNs) -> Result<&mut Nft, NftError> {
        match &mut self.nft {
            Some(nft) => Ok(nft),
            closed => Ok(closed.insert(Nft::open_in(netns)?)),
        }
    }
}

/// Whether the host lacks this link. A failed lookup counts as missing.
fn is_missing(link: &LinkName) -> bool {
    !matches!(link_index(link), Ok(Some(_)))
}

/// All rules of a namespace.
fn ruleset(
    topology: &Topology,
    namespace: &LocalNamespace,
    elements: &Elements,
    default_sources: &[IpAddr],
) -> Ruleset {
    let mut vips = BTreeMap::new();
    for (vip, backends) in elements.vips.iter().flat_map(VirtualIps::iter) {
        vips.insert(*vip, servers(backends));
    }

    let mut rules = Ruleset::virtual_ips(TABLE, &vips);
    for table in rules.tables.values_mut() {
        serve_forwarded_packets(table);
    }

    // Reversed so that the first workload wins when several share a DNS server.
    let workloads = namespace.workloads.iter().rev();
    let dns_servers =
        workloads.map(|workload| (workload.dns_addr, workload.namespace_dns_servers.as_slice()));
    let may_change_networks = namespace.uses_gateway_addr();
    dns::add_port_rules(
        &mut rules,
        TableKey::ip(TABLE),
        &dns_servers.collect(),
        may_change_networks,
    );

    if namespace.is_on_gateway_bridge() {
        for &ip in topology.gateway.ip_versions() {
            let table = rules.table(ip.table(GATEWAY_TABLE));
            add_gateway_chains(table, topology, namespace, ip);
            if namespace.has_published_ports() {
                delivery::add_chains(table, topology, namespace, ip, default_sources);
            }
            if namespace.routers().next().is_some() {
                host_access::add_chains(table, topology, namespace, ip);
            }
        }
    }

    boundary::add_namespace_tables(&mut rules, topology, namespace);
    for (interface, members) in namespace.protected_interfaces().zip(&elements.members) {
        boundary::add_client_elements(&mut rules, interface, members, &Members::default());
    }
    for (interface, members) in namespace.confined_interfaces().zip(&elements.neighbours) {
        boundary::add_neighbour_elements(&mut rules, interface, members, &Members::default());
    }

    if let Some(chain) = delivery::accept_frames(namespace) {
        let table = rules.table(TableKey::netdev(GATEWAY_TABLE));
        table.chain("published", chain);
    }
    rules
}

/// Copies the output chains to the forwarding path, so that VIPs also work for traffic that the
/// workload forwards as a router or VPN gateway.
fn serve_forwarded_packets(table: &mut Table) {
    let mut copies = Vec::new();
    for (name, chain) in &table.chains {
        let Some(base) = chain.base.as_ref().filter(|base| base.hook == Hook::Output) else {
            continue;
        };

        // DNAT has to precede routing, whereas only packets that are really forwarded may be refused.
        let mut copy = chain.clone();
        copy.base = Some(if base.priority < 0 {
            BaseChain::nat(Hook::Prerouting, base.priority)
        } else {
            BaseChain::filter(Hook::Forward, base.priority)
        });
        copies.push((format!("{name}-forwarded"), copy));
    }
    table.chains.extend(copies);
}

/// SNATs outbound connections to the namespace's address on the bridge, the only one that the host
/// knows. Their original source is the workload's first address, or anything at all if they are
/// forwarded.
fn add_gateway_chains(
    table: &mut Table,
    topology: &Topology,
    namespace: &LocalNamespace,
    ip: IpFields,
) {
    let interface = &namespace.gateway_interface;
    let to_gateway = Rule::new().when(Field::OifName, interface.as_str());

    let on_bridge = topology
        .gateway
        .interface(namespace.bridge_addr, ip.version);
    let source = NatTarget::address(on_bridge.addr());
    let mut snat = Chain::base(BaseChain::nat(Hook::Postrouting, 100));

    // Translating what the namespace forwards from an internal network would give that network a
    // way out. The workload can still masquerade it with a rule of its own.
    for internal in namespace
        .interfaces()
        .filter(|interface| interface.is_internal)
    {
        let forwarded = Rule::new().when(Field::IifName, internal.name.as_str());
        snat.rules.push(forwarded.verdict(Verdict::Accept));
    }
    table.chain(
        "snat",
        snat.rule(to_gateway.clone().then(Statement::SourceNat(source))),
    );

    // The host enforces this too; rejecting here just makes the application fail fast.
    if namespace.is_internal() {
        let refuse = to_gateway
            .when_any_bit(Field::CtState, Field::NEW)
            .then(Statement::Reject(Reject::Prohibited));
        table.chain(
            "internal",
            Chain::base(BaseChain::filter(Hook::Output, 0)).rule(refuse),
        );
    }
}

/// The part of [`ruleset`] that belongs to some VIPs.
fn entries(networks: &[VirtualIps], selected: &[&IpAddr]) -> Ruleset {
    let mut vips = BTreeMap::new();
    for &vip in selected {
        // If several networks have the same VIP, the last one wins, as in `ruleset`.
        if let Some(backends) = networks.iter().rev().find_map(|network| network.get(vip)) {
            vips.insert(*vip, servers(backends));
        }
    }
    Ruleset::virtual_ip_entries(TABLE, &vips)
}

fn servers(vip: &VirtualIp) -> VipServers {
    match vip.policy {
        ServicePolicy::PerConnection | ServicePolicy::PreferLocal => {
            VipServers::RoundRobin(vip.slots.clone())
        }
        ServicePolicy::ClientAddress => VipServers::ByClientAddress(vip.slots.clone()),
    }
}

/// Whether there are any IPv4 VIPs and any IPv6 VIPs. IPv4 sorts first, so checking both ends is
/// enough.
fn ip_versions(networks: &[VirtualIps]) -> [bool; 2] {
    [
        networks
            .iter()
            .filter_map(|vips| vips.keys().next())
            .any(IpAddr::is_ipv4),
        networks
            .iter()
            .filter_map(|vips| vips.keys().next_back())
            .any(IpAddr::is_ipv6),
    ]
}

const TABLE: &str = "swarm-vips";
const GATEWAY_TABLE: &str = "swarm-gateway";
