//! How access policies identify clients: by service name in a label, and by address on the wire.

use std::hash::Hasher;
use std::net::Ipv4Addr;

use fnv::FnvHasher;
use overlay_core::MacAddr;

use crate::object::{NetworkAttachment, Service};
use crate::spec::{AccessPolicy, AccessRule, Labels, Permission, ServiceSpec, set_access};
use crate::table::Key;
use crate::{Change, ObjectKind, ReplyValue, ServiceId, State};

impl State {
    /// Returns a service's policy, with stack-relative client names resolved to full service names.
    pub fn access_of(&self, service: &Service) -> AccessPolicy {
        let mut policy = service.spec.access();
        policy.allow_from = policy.allow_from.map(|clients| {
            let entries = clients.entries().iter().map(|entry| Permission {
                peer: self.client_name(service, &entry.peer),
                ports: entry.ports,
            });
            entries.collect()
        });
        policy
    }

    /// Returns the names in a service's `allow-from` that do not match any service.
    pub fn unknown_clients(&self, service: &Service) -> Vec<String> {
        let clients = self.access_of(service).allow_from.unwrap_or_default();
        let names = clients.entries().iter().map(|entry| entry.peer.clone());

        let mut unknown: Vec<String> = names.filter(|name| !self.services.has_name(name)).collect();
        unknown.sort();
        unknown.dedup();
        unknown
    }

    /// Returns the name that `server` must list in `allow-from` to admit the service `client`, or `None` if a service
    /// in the server's own stack shadows it.
    pub fn name_for_policy<'n>(&self, server: &Service, client: &'n str) -> Option<&'n str> {
        [server.spec.name_for_policy(client), client]
            .into_iter()
            .find(|name| self.client_name(server, name) == client)
    }

    /// Makes the MAC address of a new interface depend on its `holder`, if a service or an
    /// attachment in its network has `allow-from`.
    ///
    /// Servers recognise a client by its IP and MAC address. A node whose daemon is stopped or
    /// partitioned can keep that pair for longer than the quarantine lasts. If the MAC address were
    /// derived from the IP address alone, as it normally is, the next workload to receive the IP
    /// address would inherit the client's permissions on that node.
    pub(crate) fn bind_mac(&self, interface: &mut NetworkAttachment, holder: &str) {
        // Dormant attachments count too, because their nodes can start them without a leader.
        let protected = Key::ProtectedIn(interface.network_id);
        if self.services.find(&protected).next().is_none()
            && self.grants(&protected).next().is_none()
        {
            return;
        }

        let mut hasher = FnvHasher::default();
        hasher.write(&interface.mac.octets());
        hasher.write(holder.as_bytes());

        // Keeping the last two bytes of the IP address rules out collisions within a /16.
        let [.., a, b, c] = hasher.finish().to_be_bytes();
        let [.., d, e] = interface.mac.octets();
        interface.mac = MacAddr::new([NetworkAttachment::BOUND_MAC_PREFIX, a, b, c, d, e]);
    }

    /// Keeps the short name of a removed service from passing to a namesake outside its stack.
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
    }

    /// Reports the policies in which a stack's new service takes the place of one outside the stack.
    ///
    /// It has to, because a stack's services are created in any order, and a server that happens to come
    /// first must not end up admitting a stranger.
    pub(crate) fn report_hidden_clients(
        &self,
        changes: &mut Vec<Change>,
        client: &ServiceSpec,
    ) -> ReplyValue {
        let name = client.name.as_str();

        let mut warnings = Vec::new();
        for id in self.servers_in_stack_of(client) {
            let Some(server) = self.service(id) else {
                continue;
            };
            let short = server.spec.name_for_policy(name);
            if !self.services.has_name(short) || server.removed_clients.contains(name) {
                continue;
            }

            let mut change = Change::updated(ObjectKind::Service, id, &server.spec.name);
            change.add_detail("client", short, name);
            changes.push(change);
            warnings.push(format!(
                "allow-from of service {} now admits {name} instead of {short}",
                server.spec.name
            ));
        }

        if warnings.is_empty() {
            ReplyValue::Done
        } else {
            ReplyValue::Warning(warnings.join("; "))
        }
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
        let Some(prefixed) = server.spec.name_in_stack(name) else {
            return name.to_owned();
        };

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

/// Whether a client whose name has the prefix of the server's stack counts as part of it. The prefix
/// alone is ambiguous: `shop_edge_proxy` may be `proxy` in the stack `shop_edge`.
fn shares_stack(client: &ServiceSpec, server: &Service) -> bool {
    client.stack().is_none() || client.stack() == server.spec.stack()
}

impl NetworkAttachment {
    /// Locally administered and unicast, and distinct from the usual `02:42`.
    const BOUND_MAC_PREFIX: u8 = 0x0e;

    /// Whether `mac` has one of the forms that are generated for `addr`, as opposed to being a
    /// user's choice.
    pub fn is_generated_mac(mac: MacAddr, addr: Ipv4Addr) -> bool {
        let [prefix, .., d, e] = mac.octets();
        mac == MacAddr::from_ipv4(addr)
            || (prefix == Self::BOUND_MAC_PREFIX && addr.octets().ends_with(&[d, e]))
    }
}

impl Change {
    /// A warning if this change has removed a list from a service's policy, or no longer enforces it.
    pub fn policy_warning(&self) -> Option<String> {
        let (_, before, after) = self
            .details
            .iter()
            .find(|(name, ..)| name == POLICY_DETAIL)?;
        let lifted: Vec<&str> = AccessRule::ALL
            .into_iter()
            .map(|rule| rule.label())
            .filter(|label| before.contains(label) && !after.contains(label))
            .collect();
        if lifted.is_empty() {
            return None;
        }

        Some(format!(
            "service {} is no longer restricted by {}; if that is a mistake, restore its policy \
             labels, in the stack file if it has one",
            self.name,
            lifted.join(" and ")
        ))
    }

    /// Records which lists were enforced before and after an update.
    pub(crate) fn add_policy(&mut self, before: &AccessPolicy, after: &AccessPolicy) {
        self.add_detail_if_changed(POLICY_DETAIL, enforced_lists(before), enforced_lists(after));
    }
}

/// `open`, `audit`, or labels such as `allow-from+allow-to`.
fn enforced_lists(policy: &AccessPolicy) -> String {
    if policy.is_open() {
        return "open".to_owned();
    }
    if policy.is_audit {
        return "audit".to_owned();
    }

    let mut labels = Labels::new();
    set_access(&mut labels, policy);
    labels.into_keys().collect::<Vec<_>>().join("+")
}

const POLICY_DETAIL: &str = "policy";
