//! What the names in the access policy of a service mean.

use crate::State;
use crate::object::Service;
use crate::spec::{AccessPolicy, Permission, ServiceSpec};

impl State {
    /// The policy of a service, with the names that its clients have in the swarm.
    pub fn access_of(&self, service: &Service) -> AccessPolicy {
        let mut policy = service.spec.access();
        policy.allow_from = policy.allow_from.map(|clients| {
            let entries = clients.entries().iter().map(|entry| Permission {
                peer: self.client_name(&service.spec, &entry.peer),
                ports: entry.ports,
            });
            entries.collect()
        });
        policy
    }

    /// The names in the `allow-from` of a service that mean no service.
    pub fn unknown_clients(&self, service: &Service) -> Vec<String> {
        let clients = self.access_of(service).allow_from.unwrap_or_default();
        let names = clients.entries().iter().map(|entry| entry.peer.clone());

        let mut unknown: Vec<String> = names.filter(|name| !self.services.has_name(name)).collect();
        unknown.sort();
        unknown.dedup();
        unknown
    }

    /// The name by which the `allow-from` of `server` means the service `client`. `None` if a service of
    /// the server's stack hides it.
    pub fn name_for_policy<'n>(&self, server: &ServiceSpec, client: &'n str) -> Option<&'n str> {
        Some(server.name_for_policy(client)).filter(|name| self.client_name(server, name) == client)
    }

    /// A service of the same stack comes first.
    fn client_name(&self, server: &ServiceSpec, name: &str) -> String {
        let in_stack = server.name_in_stack(name);
        in_stack
            .filter(|it| self.services.has_name(it))
            .unwrap_or_else(|| name.to_owned())
    }
}
