//! What the names in a service's `allow-from` mean.
//!
//! In a stack, `api` and `./api` are the stack's own service, whether or not it exists, and `/api` is the
//! service with that full name. Outside a stack, every name is a full name.

use crate::State;
use crate::object::Service;
use crate::spec::{AllowList, Permission, PolicyClient, ServiceSpec, listed_clients};
use crate::table::Key;

impl State {
    /// Returns the full names of the clients in a service's `allow-from` that do not exist.
    pub fn unknown_clients(&self, service: &Service) -> Vec<String> {
        let mut unknown: Vec<String> = listed_clients(&service.spec.access())
            .filter_map(|name| {
                let full = service.spec.client_name(name);
                let is_known = self.has_client(&full) && !self.is_in_other_stack(service, name);
                (!is_known).then_some(full)
            })
            .collect();
        unknown.sort();
        unknown.dedup();
        unknown
    }

    /// Returns the name that `server` must list in `allow-from` to admit the service `client`. A client in
    /// the same stack is named without the prefix, so that the stack file can be deployed under any name.
    pub fn name_for_policy(&self, server: &Service, client: &str) -> String {
        if server.spec.client_name(client) == client {
            return client.to_owned();
        }

        if let Some(stack) = server.spec.stack()
            && let Some(short) = client.strip_prefix(&format!("{stack}_"))
            && is_single_name(short)
            && !self.is_in_other_stack(server, short)
        {
            return short.to_owned();
        }
        format!("/{client}")
    }

    /// Replaces the names that depend on the server's stack with full ones.
    pub(crate) fn resolve_clients(
        &self,
        server: &Service,
        clients: &AllowList<String>,
    ) -> AllowList<String> {
        // A stack's name is arbitrary text. A result that no service can have must not reach the nodes,
        // which would fail to parse it.
        clients
            .entries()
            .iter()
            .filter(|entry| !self.is_in_other_stack(server, &entry.peer))
            .map(|entry| Permission {
                peer: server.spec.client_name(&entry.peer),
                ports: entry.ports,
            })
            .filter(|entry| is_single_name(&entry.peer))
            .collect()
    }

    fn has_client(&self, name: &str) -> bool {
        if PolicyClient::is_group(name) {
            self.services
                .values()
                .any(|service| service.spec.as_client().matches(name))
        } else {
            PolicyClient::Host.matches(name) || self.services.has_name(name)
        }
    }

    /// Whether an entry means a service of the server's own stack, but another stack has taken its full
    /// name. The prefix alone is ambiguous: `shop_edge_proxy` may be `proxy` in the stack `shop_edge`.
    fn is_in_other_stack(&self, server: &Service, name: &str) -> bool {
        let Some(full) = server.spec.client_in_stack(name) else {
            return false;
        };

        // The tasks of a removed service go by its name until they have exited.
        let stopping = self
            .removed_services
            .values()
            .filter(|removed| removed.name == full)
            .filter_map(|removed| removed.labels.get(ServiceSpec::STACK_LABEL));
        self.services
            .find(&Key::Name(full.clone()))
            .filter_map(|client| client.spec.stack())
            .chain(stopping)
            .any(|stack| Some(stack) != server.spec.stack())
    }
}

fn is_single_name(text: &str) -> bool {
    text.parse::<AllowList<String>>()
        .is_ok_and(|list| matches!(list.entries(), [entry] if entry.peer == text))
}
