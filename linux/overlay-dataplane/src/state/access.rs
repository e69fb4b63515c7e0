//! Which access policy applies to each local workload and to each published port.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::Ipv4Addr,
};

use ipnet::IpNet;

use super::{State, UpdateError};
use crate::{
    AccessPolicy, AllowList, NetNs, Permission, PolicyClient, PortKey, PublishedPort, Service,
    Workload,
    kernel::{other_networks::OtherNetworks, routing_mesh},
    model::topology::{MeshAccess, Mode, PortAccess},
};

/// Checks that a policy can be enforced in a namespace. Blocks briefly, and changes nothing.
///
/// A policy covers only the data plane's own interfaces. Neighbours on any other interface are never
/// restricted, and a default route through one, as in a Docker bridge network, would defeat `allow_to`
/// and `publish_from` altogether. [`State::set_workload`] makes this check for a new workload. If the
/// policy or the route comes later, it is [reported](crate::FailedObject::Policy) instead.
///
/// # Errors
///
/// [`UpdateError::PolicyBypassed`] if there is such a route and the policy has one of these lists, even
/// an audited one. Also fails if the namespace cannot be read.
pub fn check_policy(netns: &NetNs, policy: &AccessPolicy) -> Result<(), UpdateError> {
    if !policy.lists_addresses() {
        return Ok(());
    }
    let others = OtherNetworks::read(netns)
        .map_err(|error| UpdateError::namespace(io::Error::other(error)))?;
    check_bypass(&others, policy)
}

pub(crate) fn check_bypass(
    others: &OtherNetworks,
    policy: &AccessPolicy,
) -> Result<(), UpdateError> {
    match &others.bypass {
        Some(device) if policy.lists_addresses() => Err(UpdateError::PolicyBypassed {
            device: device.clone(),
        }),
        Some(_) | None => Ok(()),
    }
}

impl State {
    /// A workload's own policy, or else its service's.
    pub(super) fn policy_of<'s>(&'s self, workload: &'s Workload) -> Option<&'s AccessPolicy> {
        let inherited = self.service_of(workload).map(|service| &service.access);
        workload.access.as_ref().or(inherited)
    }

    /// The lists that apply to a workload. Members of the same service are always allowed to connect.
    pub(super) fn access_of(&self, workload: &Workload, mode: Mode) -> AccessPolicy {
        let service = self.service_of(workload);
        let mut policy = self
            .policy_of(workload)
            .map(|policy| mode.part_of(policy))
            .unwrap_or_default();
        if let Some(clients) = &mut policy.allow_from {
            self.expand_groups(clients);
            add_own_service(clients, service);
        }
        policy
    }

    /// Adds an entry for each client that a stack or `*` includes, because the rules know a client by one name.
    fn expand_groups(&self, clients: &mut AllowList<String>) {
        let mut groups = clients.entries().to_vec();
        groups.retain(|entry| PolicyClient::is_group(&entry.peer));

        for group in groups {
            let services = self.services().map(|(_, service)| service.as_client());
            for client in services.chain([PolicyClient::Host]) {
                if client.matches(&group.peer) {
                    clients.push(Permission {
                        peer: client.name().to_owned(),
                        ports: group.ports,
                    });
                }
            }
        }
    }

    /// Whether the policy of a local workload includes this service through its stack or `*`.
    pub(super) fn is_in_listed_group(&self, client: &Service) -> bool {
        self.workloads()
            .filter_map(|(_, workload)| self.policy_of(workload))
            .flat_map(|policy| policy.allow_from.iter().chain(&policy.audit_allow_from))
            .flat_map(AllowList::entries)
            .any(|entry| {
                PolicyClient::is_group(&entry.peer) && client.as_client().matches(&entry.peer)
            })
    }

    /// The published ports that some clients may not use.
    pub(super) fn port_access(&self, mode: Mode) -> BTreeMap<PortKey, PortAccess> {
        let mut ports = BTreeMap::new();

        for (id, service) in self.services() {
            if service.ports.is_empty() {
                continue;
            }
            let policy = mode.part_of(&service.access);
            if !policy.restricts_published_ports() {
                continue;
            }

            let has_local_server = self
                .workloads()
                .any(|(_, workload)| workload.service.as_ref() == Some(id));
            for port in &service.ports {
                let access = PortAccess {
                    has_local_server,
                    ..self.access_to(port, &policy, Some(service))
                };
                ports.insert(port.key(), access);
            }
        }

        for (_, workload) in self
            .workloads()
            .filter(|(_, workload)| !workload.host_ports.is_empty())
        {
            let policy = self.access_of(workload, mode);
            if !policy.restricts_published_ports() {
                continue;
            }

            for port in &workload.host_ports {
                // Other hosts do not know about this host port, so they do not filter their workloads' connections to
                // it. Those arrive masqueraded, and can only be rejected as a whole.
                let access = PortAccess {
                    refuses_hosts: true,
                    ..self.access_to(port, &policy, self.service_of(workload))
                };
                ports.insert(port.key(), access);
            }
        }
        ports
    }

    /// The ports that a workload's service publishes, with their clients. A removed service has none.
    pub(super) fn mesh_access(&self, workload: &Workload) -> Option<Vec<MeshAccess>> {
        workload.service.as_ref()?;
        let (_, ingress) = self.networks().find(|(_, network)| network.is_ingress())?;
        let Some(service) = self.service_of(workload) else {
            return Some(Vec::new());
        };

        let policy = service.access.enforced();
        let mut by_clients: BTreeMap<_, BTreeSet<PortKey>> = BTreeMap::new();
        for port in &service.ports {
            let clients = outside_clients(&policy, port);
            by_clients
                .entry(clients)
                .or_default()
                .insert(PortKey::new(port.protocol, port.target));
        }

        // Only the entry host can tell its own workloads and processes apart, so we rely on its check.
        let mut all = Vec::new();
        for (mut clients, ports) in by_clients {
            if let Some(clients) = &mut clients {
                for peer in routing_mesh::masqueraded_clients(&ingress.subnets) {
                    clients.push(Permission { peer, ports: None });
                }
            }
            all.push(MeshAccess { ports, clients });
        }
        Some(all)
    }

    fn access_to(
        &self,
        port: &PublishedPort,
        policy: &AccessPolicy,
        service: Option<&Service>,
    ) -> PortAccess {
        // If the policy has only `publish_from`, the list starts out empty, so the only workloads that may use the port
        // are the service's own.
        let mut clients = policy.allow_from.clone().unwrap_or_default();
        add_own_service(&mut clients, service);

        PortAccess {
            outside: outside_clients(policy, port),
            workloads: self.allowed_addresses(&clients, port),
            has_local_server: true,
            refuses_hosts: false,
        }
    }

    /// The addresses on the gateway bridge from which the listed services connect.
    fn allowed_addresses(
        &self,
        clients: &AllowList<String>,
        port: &PublishedPort,
    ) -> BTreeSet<Ipv4Addr> {
        let mut addresses = BTreeSet::new();
        if clients.entries().is_empty() {
            return addresses;
        }
        for attached in self.workloads.values() {
            let client = self
                .service_of(&attached.workload)
                .map_or(PolicyClient::Standalone, Service::as_client);
            if clients.allows_client(client, port.protocol, port.target)
                && let Some(namespace) = self.namespaces.get(&attached.netns.inode())
            {
                addresses.extend([attached.bridge_addr, namespace.bridge_addr]);
            }
        }
        addresses
    }
}

/// The entries of `publish_from` that cover a port. Dropping their port ranges lets ports with the same
/// clients share their rules.
fn outside_clients(policy: &AccessPolicy, port: &PublishedPort) -> Option<AllowList<IpNet>> {
    let clients = policy
        .publish_from
        .as_ref()?
        .entries()
        .iter()
        .filter(|entry| entry.covers(port.protocol, port.published))
        .map(|entry| Permission {
            peer: entry.peer,
            ports: None,
        })
        .collect();
    Some(clients)
}

fn add_own_service(clients: &mut AllowList<String>, service: Option<&Service>) {
    if let Some(service) = service {
        clients.push(Permission {
            peer: service.name.clone(),
            ports: None,
        });
    }
}
