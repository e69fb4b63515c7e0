//! What the DNS server of each workload answers, and where it forwards the other queries.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use overlay_lb::swarm::{
    View,
    dns::{Answer, Question, answer, answer_without_upstream},
};

use super::{State, workloads::AttachedWorkload};
use crate::{
    HostAccess, NetNs, NetworkKind, Service, Workload,
    dns::{DnsClient, Origin, SERVER_ADDR, ServerId, Upstream},
    kernel::tap,
};

impl State {
    /// The configuration of each DNS server in a namespace. If workloads share a server, the first
    /// one's settings apply.
    pub(crate) fn dns_clients(&self, namespace: u64) -> BTreeMap<ServerId, DnsClient> {
        let mut clients = BTreeMap::new();
        for (_, attached) in self.members(namespace) {
            let addr = attached.workload.dns_addr;
            let entry = clients.entry(ServerId { namespace, addr });
            entry.or_insert_with(|| DnsClient {
                netns: Arc::clone(&attached.netns),
                upstream_servers: self.upstream_servers(attached),
                namespace_servers: self.namespace_dns_servers(attached),
                own_addresses: self.own_addresses(namespace),
            });
        }
        clients
    }

    /// The servers of the namespace's other networks: those that were described, and Docker's.
    pub(super) fn namespace_dns_servers(&self, attached: &AttachedWorkload) -> Vec<IpAddr> {
        let mut servers = attached.workload.namespace_dns_servers.clone();
        let shared = self.namespaces.get(&attached.netns.inode());
        if shared.is_some_and(|shared| shared.has_docker_dns)
            && !servers.contains(&SERVER_ADDR.into())
        {
            servers.push(SERVER_ADDR.into());
        }
        servers
    }

    /// Records that Docker's DNS server runs in a namespace. Returns whether that is news.
    pub(crate) fn add_docker_dns(&mut self, netns: &NetNs) -> bool {
        match self.namespaces.get_mut(&netns.inode()) {
            Some(shared) if !shared.has_docker_dns => {
                shared.has_docker_dns = true;
                self.versions.change_namespace(netns.inode(), true);
                true
            }
            Some(_) | None => false,
        }
    }

    /// Whether glibc may [sort](crate::kernel::address_order) the addresses of a name in this namespace, because of
    /// the IPv6 address that its published ports have.
    pub(crate) fn may_sort_addresses(&self, namespace: u64) -> bool {
        let shared = self.namespaces.get(&namespace);
        shared.is_some_and(|shared| !shared.keeps_address_order)
            && self
                .members(namespace)
                .any(|(_, member)| self.has_published_ports(&member.workload))
    }

    pub(crate) fn keep_address_order(&mut self, namespace: u64) {
        if let Some(shared) = self.namespaces.get_mut(&namespace) {
            shared.keeps_address_order = true;
            self.versions.change_namespace(namespace, true);
        }
    }

    fn has_published_ports(&self, workload: &Workload) -> bool {
        let is_in_mesh = workload
            .interfaces
            .iter()
            .filter_map(|interface| self.networks.get(&interface.network))
            .any(|state| state.network.is_ingress());
        is_in_mesh || !workload.host_ports.is_empty()
    }

    /// Answers a DNS question with the endpoints of all networks of the server's namespace.
    pub(crate) fn resolve(&self, server: ServerId, question: Question<'_>) -> Answer {
        let members = self.members(server.namespace).map(|(_, member)| member);
        if members.clone().any(is_router) {
            return self.resolve_for_host(question);
        }

        let views = self.views_of(members.clone());
        let stack = members
            .filter(|member| member.workload.dns_addr == server.addr)
            .find_map(|member| self.service_of(&member.workload)?.stack.as_deref());
        let found = match stack {
            Some(stack) => answer(&views, question.with_stack(stack)),
            None => answer(&views, question),
        };
        self.answer_own_name(server.namespace, question, &found)
            .unwrap_or(found)
    }

    /// Resolves a query from the host. Every router covers all exposed networks, so the host needs
    /// only one server.
    fn resolve_for_host(&self, question: Question<'_>) -> Answer {
        let views = self.views_of(
            self.workloads
                .values()
                .filter(|workload| is_router(workload)),
        );
        let found = answer(&views, question);

        // The host's resolver sends us a network's whole domain, and would take SERVFAIL for an outage.
        let name = question.name.trim_end_matches('.');
        let domain = name.rsplit('.').next().unwrap_or(name);
        if found == Answer::Forward
            && views
                .iter()
                .filter_map(|view| view.network())
                .any(|network| network.eq_ignore_ascii_case(domain))
        {
            let own = answer_without_upstream(question, |question| answer(&views, question));
            return own.unwrap_or(Answer::NxDomain);
        }
        found
    }

    /// The networks to search, in order. The ingress network is left out because its addresses are
    /// unreachable.
    fn views_of<'s>(
        &'s self,
        workloads: impl Iterator<Item = &'s AttachedWorkload>,
    ) -> Vec<&'s View> {
        let mut networks: Vec<_> = workloads
            .flat_map(|workload| &workload.devices)
            .filter_map(|device| self.networks.get(&device.network))
            .collect();

        // Use Docker's order, which matters when a name exists in several networks.
        networks.sort_by_key(|network| {
            (
                network.network.kind == NetworkKind::Internal,
                &network.network.name,
            )
        });
        networks.into_iter().map(|state| &state.view).collect()
    }

    /// `None` if the workload uses the servers of the host.
    fn upstream_servers(&self, attached: &AttachedWorkload) -> Option<Vec<Upstream>> {
        // Routers never forward: their client may be the host's resolver, which would receive its
        // own query back.
        if is_router(attached) {
            return Some(Vec::new());
        }

        let members = self
            .members(attached.netns.inode())
            .map(|(_, member)| member);
        let is_internal = members
            .clone()
            .all(|member| self.is_internal(&member.workload));
        let wanted = &attached.workload.dns_servers;

        // Runtimes give every container in a network the same DNS servers, including the containers
        // that are those servers. Forwarding between them would loop.
        let own_addresses = self.own_addresses(attached.netns.inode());
        let is_resolver = wanted.iter().any(|addr| own_addresses.contains(addr));

        let mut servers = Vec::new();
        for &addr in wanted {
            // Skip the namespace's own servers: they are asked first anyway, and their port 53 is
            // redirected to us.
            if !addr.is_loopback()
                && members
                    .clone()
                    .flat_map(|member| &member.workload.namespace_dns_servers)
                    .any(|server| *server == addr)
            {
                continue;
            }

            // Our own server would receive its queries back.
            let is_our_server = addr == SERVER_ADDR
                || members
                    .clone()
                    .any(|member| addr == member.workload.dns_addr);

            // An internal workload must not reach outside servers, not even through DNS.
            let is_usable = if self.is_in_overlay(addr) {
                !is_resolver
            } else {
                !is_internal && !is_our_server
            };

            // Ask from inside the namespace, so that whatever stops the workload's own packets stops these
            // too. A virtual machine's router uses its own address, or the replies would go to the guest.
            if is_usable {
                let source = attached.tap.as_ref().map(|_| tap::router_addr(addr));
                servers.push(Upstream::new(addr, Origin::Namespace(source)));
            }
        }

        // An internal workload keeps its list even if it is empty, because `None` would fall back to the host's
        // servers.
        (is_internal || !servers.is_empty()).then_some(servers)
    }

    /// The addresses of the workloads in a namespace, and the VIPs of their services.
    pub(super) fn own_addresses(&self, namespace: u64) -> Vec<IpAddr> {
        let mut addresses = Vec::new();
        for (_, AttachedWorkload { workload, .. }) in self.members(namespace) {
            addresses.extend(
                workload
                    .interfaces
                    .iter()
                    .flat_map(|interface| &interface.addresses),
            );
            if let Some(service) = self.service_of(workload) {
                addresses.extend(service.vips.values().flatten());
            }
        }
        addresses
    }

    pub(super) fn is_in_overlay(&self, addr: IpAddr) -> bool {
        self.networks
            .values()
            .flat_map(|state| &state.network.subnets)
            .any(|subnet| subnet.contains(&addr))
    }

    pub(super) fn service_of(&self, workload: &Workload) -> Option<&Service> {
        let state = self.services.get(workload.service.as_ref()?)?;
        Some(&state.service)
    }
}

fn is_router(attached: &AttachedWorkload) -> bool {
    attached.workload.host_access == HostAccess::Networks
}
