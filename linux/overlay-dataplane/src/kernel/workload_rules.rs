//! The nf_tables rules in a workload's namespace, updated incrementally where possible.

use std::{collections::BTreeSet, net::IpAddr};

use overlay_linux::{
    link::LinkName,
    netns::NetNs,
    nft::{
        BaseChain, Chain, Field, Hook, NatTarget, Nft, NftError, Reject, Rule, Ruleset, Statement,
        Table, TableKey, Verdict,
    },
};

use crate::{
    dns,
    kernel::{
        boundary, host::link_index, host_access, reply_sources::ReplySources,
        routing_mesh::delivery, tap, underlay, workload_vips::NamespaceVips,
    },
    model::{
        ip_fields::IpFields,
        link_names::{gateway_link_name, overlay_link_name},
        tables::Members,
        topology::{DesiredState, LocalInterface, LocalNamespace, Topology},
    },
};

/// Applies one namespace's rules and caches what was applied.
#[derive(Debug, Default)]
pub(crate) struct WorkloadRules {
    /// Opened when it is needed.
    nft: Option<Nft>,
    /// `None` if the kernel has to be read.
    applied: Option<Elements>,
    /// Those of the last [`sync`](Self::sync). Unlike `applied`, they are never forgotten.
    last_vips: NamespaceVips,
}

/// The part of the rules that is derived from endpoints.
#[derive(Debug)]
struct Elements {
    vips: NamespaceVips,
    /// The possible clients of each protected interface.
    members: Vec<Members>,
    /// The possible destinations of each confined interface.
    neighbours: Vec<Members>,
}

impl Elements {
    fn new(state: &DesiredState, namespace: &LocalNamespace, last_vips: &NamespaceVips) -> Self {
        Self {
            vips: NamespaceVips::new(state, namespace, last_vips),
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
        reply_sources: &ReplySources,
    ) -> Result<usize, NftError> {
        let desired = Elements::new(state, namespace, &self.last_vips);

        let changes = match self.update(namespace, &desired) {
            Some(changes) => changes,
            None => {
                let rules = ruleset(&state.topology, namespace, &desired, reply_sources);
                self.apply(&namespace.netns, &rules)?
            }
        };

        self.last_vips = desired.vips.clone();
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
        reply_sources: &ReplySources,
    ) -> Result<(), NftError> {
        if !namespace
            .protected_interfaces()
            .any(|interface| is_missing(&overlay_link_name(&namespace.netns, interface.interface)))
        {
            return Ok(());
        }

        let elements = Elements::new(state, namespace, &self.last_vips);
        let mut rules = ruleset(&state.topology, namespace, &elements, reply_sources);

        // A netdev chain needs its device, so it has to wait until the link exists.
        if is_missing(&gateway_link_name(&namespace.netns)) {
            rules.tables.remove(&TableKey::netdev(GATEWAY_TABLE));
        }

        // These rules may be incomplete, so the `sync` that follows has to compare all of them.
        self.applied = None;
        self.apply(&namespace.netns, &rules).map(drop)
    }

    /// Compares all rules with the kernel. Returns the number of changes.
    fn apply(&mut self, netns: &NetNs, rules: &Ruleset) -> Result<usize, NftError> {
        let report = match self.socket(netns)?.reconcile(rules) {
            // The workload has filled our tables or has many chains of its own, so start afresh without reading them.
            Err(NftError::TooMany { .. }) => {
                self.nft = None;
                let mut nft = Nft::open_in(netns)?;
                let report = nft.replace(rules)?;
                self.nft = Some(nft);
                report
            }
            report => report?,
        };
        Ok(report.ops.len())
    }

    /// Updates only the elements that differ. Returns the number of changes, or `None` if a full
    /// comparison is needed instead.
    fn update(&mut self, namespace: &LocalNamespace, desired: &Elements) -> Option<usize> {
        // Taking the cache means that any failure from here on leads to a full comparison.
        let applied = self.applied.take()?;
        let changed = applied.vips.changes(&desired.vips)?;

        // Build two partial rulesets with only the changed entries, so that the cost depends on the
        // size of the change rather than on the number of services.
        let mut from =
            Ruleset::virtual_ip_entries(TABLE, &applied.vips.select(changed.iter().copied()));
        let mut to = Ruleset::virtual_ip_entries(TABLE, &desired.vips.select(changed));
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
    reply_sources: &ReplySources,
) -> Ruleset {
    let mut rules = Ruleset::virtual_ips(TABLE, &elements.vips.all());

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
        for &ip in namespace.ip_versions() {
            let table = rules.table(ip.table(GATEWAY_TABLE));
            add_gateway_chains(table, topology, namespace, ip);
            if namespace.has_published_ports() {
                delivery::add_chains(table, topology, namespace, ip, reply_sources);
            } else {
                delivery::add_chain_for_host(table, topology, namespace, ip);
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

/// SNATs outbound connections to the namespace's address on the bridge, the only one that the host
/// knows. Their original source is one of the workload's overlay addresses, or anything at all if they
/// are forwarded.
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

    // With another source, the packet would no longer match its policy, and leave without encryption.
    if underlay::supports_ipsec() {
        let encrypted = Rule::new().when(Field::RouteHasIpsec, 1_u8);
        snat.rules.push(encrypted.verdict(Verdict::Accept));
    }

    // A program that is bound to the address of a VPN must not get out when the tunnel's routes are gone.
    let mut from_foreign_address = Rule::new().when(Field::Iif, 0_u32);
    for addr in own_addresses(topology, namespace, ip) {
        from_foreign_address = from_foreign_address.unless(ip.source, addr);
    }
    snat.rules
        .push(from_foreign_address.verdict(Verdict::Accept));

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

/// The addresses that we have given a namespace.
fn own_addresses(
    topology: &Topology,
    namespace: &LocalNamespace,
    ip: IpFields,
) -> BTreeSet<IpAddr> {
    let mut addresses: BTreeSet<_> = namespace
        .interfaces()
        .flat_map(LocalInterface::ips)
        .collect();
    for workload in &namespace.workloads {
        let on_bridge = topology.gateway_addr(workload, ip.version);
        addresses.insert(on_bridge);
        addresses.extend(workload.tap.as_ref().map(|_| tap::router_addr(on_bridge)));
    }

    addresses.retain(|addr| ip.matches(*addr));
    addresses
}

const TABLE: &str = "swarm-vips";
const GATEWAY_TABLE: &str = "swarm-gateway";
