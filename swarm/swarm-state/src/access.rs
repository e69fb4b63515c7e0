//! The policy that applies to a service, how its clients are recognised on the wire, and how changes are reported.

use std::hash::Hasher;
use std::net::Ipv4Addr;

use fnv::FnvHasher;
use overlay_core::MacAddr;

use crate::object::{Network, NetworkAttachment, Service};
use crate::spec::{AccessPolicy, AccessRule, AllowList, Labels, PolicyDefault, set_access};
use crate::table::Key;
use crate::{Change, NetworkId, ServiceId, State};

impl State {
    /// Returns a service's policy, with the default of its networks, and with full names for its clients.
    pub fn access_of(&self, service: &Service) -> AccessPolicy {
        let mut policy = service.spec.access();
        policy.allow_from = policy
            .allow_from
            .map(|clients| self.resolve_clients(service, &clients));
        policy.audit_allow_from = policy
            .audit_allow_from
            .map(|clients| self.resolve_clients(service, &clients));
        if self.closing_network(service).is_some() {
            policy.allow_from = Some(AllowList::default());
        }
        policy
    }

    /// Returns the closed network because of which a service without `allow-from` admits nobody.
    pub fn closing_network(&self, service: &Service) -> Option<&Network> {
        if service
            .spec
            .labels
            .contains_key(AccessRule::AllowFrom.label())
        {
            return None;
        }

        service
            .spec
            .task_networks()
            .iter()
            .filter_map(|network| self.network(network.target.parse().ok()?))
            .find(|network| PolicyDefault::is_closed(&network.spec.labels))
    }

    /// A warning if a service's audit suspends the default of a closed network.
    pub(crate) fn audit_warning(&self, id: ServiceId) -> Option<String> {
        let service = self.service(id)?;
        let network = self.closing_network(service)?;

        service.spec.access().is_audit.then(|| {
            format!(
                "service {} admits everyone although network {} is closed, because it has \
                 policy-mode=audit; remove that label to close it",
                service.spec.name, network.spec.name
            )
        })
    }

    /// Makes the MAC address of a new interface depend on its `holder`, if a service or an
    /// attachment in its network has `allow-from`.
    ///
    /// Servers recognise a client by its IP and MAC address. A node whose daemon is stopped or
    /// partitioned can keep that pair for longer than the quarantine lasts. If the MAC address were
    /// derived from the IP address alone, as it normally is, the next workload to receive the IP
    /// address would inherit the client's permissions on that node.
    pub(crate) fn bind_mac(&self, interface: &mut NetworkAttachment, holder: &str) {
        if !self.has_protected_members(interface.network_id) {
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

    /// Whether a member of the network may have `allow-from`, be it its own or the default.
    fn has_protected_members(&self, network: NetworkId) -> bool {
        // Dormant attachments count too, because their nodes can start them without a leader.
        let protected = Key::ProtectedIn(network);
        if self.services.find(&protected).next().is_some()
            || self.grants(&protected).next().is_some()
        {
            return true;
        }

        // A service in a closed network is closed in its other networks too.
        self.networks.find(&Key::Closed).any(|closed| {
            closed.id == network
                || self
                    .services
                    .find(&Key::Network(closed.id))
                    .flat_map(|service| service.spec.task_networks())
                    .any(|other| other.target == network.as_str())
        })
    }

    /// What is enforced for a service, in the words of events. `closed` stands for the default of a network.
    pub(crate) fn policy_summary(&self, id: ServiceId) -> String {
        let Some(service) = self.service(id) else {
            debug_assert!(false, "only existing services are updated");
            return String::new();
        };

        let lists = enforced_lists(&self.access_of(service));
        match self.closing_network(service) {
            Some(_) => lists.replacen(AccessRule::AllowFrom.label(), CLOSED, 1),
            None => lists,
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

impl Change {
    /// A warning if this change has removed a list from a service's policy, or no longer enforces it.
    pub fn policy_warning(&self) -> Option<String> {
        let (_, before, after) = self
            .details
            .iter()
            .find(|(name, ..)| name == POLICY_DETAIL)?;
        if before == AUDIT && after == OPEN {
            return Some(format!(
                "service {} is no longer audited; {RESTORE}",
                self.name
            ));
        }

        let is_lifted = |word: &str| before.contains(word) && !after.contains(word);
        let allow_from = AccessRule::AllowFrom.label();

        let mut lifted = AccessRule::ALL.map(AccessRule::label).to_vec();
        lifted.retain(|label| is_lifted(label));
        if is_lifted(CLOSED) && !after.contains(allow_from) {
            lifted.push("a closed network");
        }
        if lifted.is_empty() {
            return None;
        }

        let effect = if is_lifted(allow_from) && after.contains(CLOSED) {
            "admits nobody, because it is in a closed network and has lost"
        } else {
            "is no longer restricted by"
        };
        Some(format!(
            "service {} {effect} {}; {RESTORE}",
            self.name,
            lifted.join(" and ")
        ))
    }

    /// Records which lists were enforced before and after an update.
    pub(crate) fn add_policy(&mut self, before: String, after: String) {
        self.add_detail_if_changed(POLICY_DETAIL, before, after);
    }
}

/// `open`, `audit`, or labels such as `allow-from+allow-to`.
fn enforced_lists(policy: &AccessPolicy) -> String {
    if policy.is_open() {
        return OPEN.to_owned();
    }
    let enforced = policy.enforced();
    if enforced.is_open() {
        return AUDIT.to_owned();
    }

    let mut labels = Labels::new();
    set_access(&mut labels, &enforced);
    labels.into_keys().collect::<Vec<_>>().join("+")
}

const CLOSED: &str = PolicyDefault::Closed.as_str();
const OPEN: &str = "open";
const AUDIT: &str = "audit";
const RESTORE: &str =
    "if that is a mistake, restore its policy labels, in the stack file if it has one";
const POLICY_DETAIL: &str = "policy";
