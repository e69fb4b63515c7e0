//! How access policies identify clients: by service name in a label, and by address on the wire.

use std::hash::Hasher;
use std::net::Ipv4Addr;

use fnv::FnvHasher;
use overlay_core::MacAddr;

use crate::State;
use crate::object::{NetworkAttachment, Service};
use crate::spec::{AccessPolicy, Permission, ServiceSpec};
use crate::table::Key;

impl State {
    /// Returns a service's policy, with stack-relative client names resolved to full service names.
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
    pub fn name_for_policy<'n>(&self, server: &ServiceSpec, client: &'n str) -> Option<&'n str> {
        [server.name_for_policy(client), client]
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

    /// Resolves a name in the server's `allow-from`, preferring a service of the server's own stack.
    fn client_name(&self, server: &ServiceSpec, name: &str) -> String {
        let Some(prefixed) = server.name_in_stack(name) else {
            return name.to_owned();
        };

        // The prefix alone is ambiguous: `shop_edge_proxy` may be `proxy` in the stack `shop_edge`.
        let key = Key::Name(prefixed.clone());
        let is_in_stack = self.services.find(&key).any(|client| {
            let stack = client.spec.stack();
            stack.is_none() || stack == server.stack()
        });
        if is_in_stack {
            prefixed
        } else {
            name.to_owned()
        }
    }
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
