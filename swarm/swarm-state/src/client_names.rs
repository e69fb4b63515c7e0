//! What the names in a service's `allow-from` mean, and the rules that keep that meaning stable.
//!
//! In a stack, `api` can be the stack's own service or one outside. Once it has meant either, it never
//! passes to the other. `./api` and `/api` choose one explicitly.

use std::collections::BTreeSet;

use crate::object::{Service, TaskState};
use crate::spec::{AllowList, Permission, PolicyClient, ServiceSpec, listed_clients};
use crate::table::Key;
use crate::{RequestError, RequestErrorKind, ServiceId, State};

impl State {
    /// Returns the names in a service's `allow-from` that do not match any service.
    pub fn unknown_clients(&self, service: &Service) -> Vec<String> {
        let mut unknown: Vec<String> = listed_clients(&service.spec.access())
            .filter_map(|name| {
                let full = self.client_name(service, name);
                let is_known = self.has_client(&full) && !self.is_in_other_stack(service, name);
                (!is_known).then_some(full)
            })
            .collect();
        unknown.sort();
        unknown.dedup();
        unknown
    }

    /// Returns the name that `server` must list in `allow-from` to admit the service `client`.
    pub fn name_for_policy(&self, server: &Service, client: &str) -> String {
        [server.spec.name_for_policy(client), client]
            .into_iter()
            .find(|name| self.client_name(server, name) == client)
            .map_or_else(|| format!("/{client}"), str::to_owned)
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
                peer: self.client_name(server, &entry.peer),
                ports: entry.ports,
            })
            .filter(|entry| is_single_name(&entry.peer))
            .collect()
    }

    /// Keeps the name of a service that is removed, or leaves its stack, from passing to a namesake.
    pub(crate) fn remember_client(&mut self, client: &ServiceSpec) {
        // Managers that predate the store do not know this step either, and all must reach the same state.
        if self.check_store_support().is_err() {
            return;
        }

        for id in self.servers_in_stack_of(client) {
            self.services.update(&id, |server| {
                server.removed_clients.insert(client.name.clone())
            });
        }

        let absolute = format!("/{}", client.name);
        let servers: Vec<ServiceId> = self
            .services
            .find(&Key::Client(absolute.clone()))
            .filter(|server| can_reach(client, server))
            .filter(|server| self.client_name(server, &client.name) == client.name)
            .map(|server| server.id)
            .collect();
        for id in servers {
            self.services.update(&id, |server| {
                server.removed_clients.insert(absolute.clone())
            });
        }
    }

    /// Returns the server's [`removed_clients`](Service::removed_clients) for an update to `next`.
    ///
    /// A name that the update takes off the list keeps its meaning for as long as a rollback can restore it.
    pub(crate) fn clients_to_remember(
        &self,
        server: &Service,
        next: &ServiceSpec,
        rollback: bool,
    ) -> BTreeSet<String> {
        let mut remembered = BTreeSet::new();
        let Some(stack) = server.spec.stack() else {
            return server.removed_clients.clone();
        };
        let (before, after) = (bare_names(&server.spec), bare_names(next));
        let can_add = self.check_store_support().is_ok();

        for name in before.union(&after) {
            let (own, outside) = (format!("{stack}_{name}"), format!("/{name}"));
            remembered.extend(server.removed_clients.get(&own).cloned());

            // A name that is written anew prefers the stack's own service again.
            if rollback || before.contains(name) {
                remembered.extend(server.removed_clients.get(&outside).cloned());
            }

            if can_add && !after.contains(name) {
                if self.client_name(server, name) == own {
                    remembered.insert(own);
                } else if self.has_admitted_outsider(server, name) {
                    remembered.insert(outside);
                }
            }
        }
        remembered
    }

    /// Rejects a stack's service if it would take over an entry that admits a service outside the stack.
    ///
    /// Letting the entry keep its meaning would not be safe either. A stack's services are created in any
    /// order, so a server that happens to come first would go on admitting a stranger, unnoticed.
    pub(crate) fn check_takeover(&self, client: &ServiceSpec) -> Result<(), RequestError> {
        let name = client.name.as_str();
        let key = Key::Name(client.name.clone());
        if self
            .services
            .find(&key)
            .any(|known| known.spec.stack() == client.stack())
        {
            return Ok(());
        }

        let servers = self.servers_in_stack_of(client);
        for server in servers.into_iter().filter_map(|id| self.service(id)) {
            let short = server.spec.name_for_policy(name);
            if self.has_admitted_outsider(server, short) && self.client_name(server, short) != name
            {
                let server = &server.spec.name;
                let text = format!(
                    "{name} would take over the entry {short} in allow-from of service {server}, which means \
                     the service {short} outside the stack; first update that label of {server}, and its stack \
                     file: write ./{short} for {name}, or /{short} for the other service"
                );
                return Err(RequestError::rpc(
                    RequestErrorKind::FailedPrecondition,
                    text,
                ));
            }
        }
        Ok(())
    }

    /// Whether a service whose full name is `name` has had the chance to connect to the server.
    fn has_admitted_outsider(&self, server: &Service, name: &str) -> bool {
        let has_namesake = self
            .services
            .find(&Key::Name(name.to_owned()))
            .any(|namesake| can_reach(&namesake.spec, server));

        server.removed_clients.contains(&format!("/{name}"))
            || (has_namesake && !self.is_being_deployed(server))
    }

    /// Whether a service is so new that it has served nobody, and the rest of its stack may still follow.
    fn is_being_deployed(&self, service: &Service) -> bool {
        service.previous_spec.is_none()
            && !service.spec.is_attachable()
            && self
                .tasks_of(service.id)
                .all(|task| task.status.state < TaskState::Running)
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

    /// Whether an entry means a service of the server's own stack, but another stack has taken its full name.
    fn is_in_other_stack(&self, server: &Service, name: &str) -> bool {
        let full = self.client_name(server, name);
        let means_own_stack = full != name && !name.starts_with('/');
        if !means_own_stack {
            return false;
        }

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

    /// The services that list `client` without the prefix of their common stack.
    fn servers_in_stack_of(&self, client: &ServiceSpec) -> Vec<ServiceId> {
        let key = Key::Client(client.name.clone());
        self.services
            .find(&key)
            .filter(|server| shares_stack(client, server))
            .map(|server| server.id)
            .collect()
    }

    /// Resolves a name in the server's `allow-from`, preferring a service of the server's own stack.
    fn client_name(&self, server: &Service, name: &str) -> String {
        let Some(stack) = server.spec.stack() else {
            return name.to_owned();
        };
        let prefixed = match name.split_once('/') {
            Some((".", "*")) => return format!("{stack}/*"),
            Some((".", own)) => return format!("{stack}_{own}"),
            Some(("", full)) => return full.to_owned(),
            Some(_) => return name.to_owned(),
            None => format!("{stack}_{name}"),
        };

        if server.removed_clients.contains(&format!("/{name}"))
            && bare_names(&server.spec).contains(name)
        {
            return name.to_owned();
        }

        let key = Key::Name(prefixed.clone());
        let is_in_stack = self
            .services
            .find(&key)
            .any(|client| shares_stack(&client.spec, server));
        if is_in_stack || server.removed_clients.contains(&prefixed) {
            prefixed
        } else {
            name.to_owned()
        }
    }
}

/// The listed names whose meaning depends on which services exist.
fn bare_names(server: &ServiceSpec) -> BTreeSet<String> {
    listed_clients(&server.access())
        .filter(|name| !name.contains('/'))
        .map(str::to_owned)
        .collect()
}

/// Whether a client whose name has the prefix of the server's stack counts as part of it. The prefix
/// alone is ambiguous: `shop_edge_proxy` may be `proxy` in the stack `shop_edge`.
fn shares_stack(client: &ServiceSpec, server: &Service) -> bool {
    client.stack().is_none() || client.stack() == server.spec.stack()
}

/// Whether listing the client makes any difference to the server.
fn can_reach(client: &ServiceSpec, server: &Service) -> bool {
    let networks = server.spec.task_networks();
    !server.endpoint.ports.is_empty()
        || client
            .task_networks()
            .iter()
            .any(|own| networks.iter().any(|other| other.target == own.target))
}

fn is_single_name(text: &str) -> bool {
    text.parse::<AllowList<String>>()
        .is_ok_and(|list| matches!(list.entries(), [entry] if entry.peer == text))
}
