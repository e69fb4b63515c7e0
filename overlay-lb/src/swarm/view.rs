use alloc::{
    collections::{BTreeMap, BTreeSet},
    format,
    string::String,
    sync::Arc,
    vec::Vec,
};
use core::net::IpAddr;

use super::{Endpoint, Phase, PortKey, Service, ServicePolicy};

/// An indexed set of the tasks on one network.
///
/// The result does not depend on the order in which endpoints are passed to [`new`](View::new). If
/// an id appears more than once, the most advanced phase wins, and tasks that are gone are omitted.
/// [`insert`](View::insert) and [`remove`](View::remove) update a single task incrementally.
///
/// ```
/// use overlay_lb::swarm::{Endpoint, Phase, View};
///
/// let tasks = [("1", Phase::Ready), ("1", Phase::Gone), ("2", Phase::Ready)];
/// let view = View::new(tasks.map(|(id, phase)| Endpoint::new(id, "node-1", phase)));
/// assert_eq!(view.endpoints().count(), 1);
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct View {
    network: Option<String>,
    local_node: Option<String>,
    endpoints: BTreeMap<Arc<str>, Endpoint>,
    by_name: Index<String>,
    by_container_name: Index<String>,
    by_hostname: Index<String>,
    by_address: Index<IpAddr>,
    by_vip: Index<IpAddr>,
    by_port: Index<PortKey>,
    services: BTreeMap<Arc<str>, Service>,
    services_by_name: Index<String>,
    services_by_vip: Index<IpAddr>,
}

/// Maps a key, such as a name or an address, to the ids of the endpoints or services that have it.
#[derive(Clone, Debug, Eq, PartialEq)]
struct Index<K>(BTreeMap<K, BTreeSet<Arc<str>>>);

impl View {
    /// Builds the view of one network.
    pub fn new(endpoints: impl IntoIterator<Item = Endpoint>) -> Self {
        let mut view = Self::default();
        for endpoint in endpoints {
            let endpoint = sorted(endpoint);
            let replaces_known = match view.endpoint(&endpoint.id) {
                // Break ties by comparing whole endpoints, so that input order does not matter.
                Some(known) => (known.phase, known) < (endpoint.phase, &endpoint),
                None => true,
            };
            if replaces_known {
                view.replace(endpoint);
            }
        }

        // Remove gone tasks only at the end, or an older record later in the input could revive
        // them.
        let ended: Vec<String> = view
            .endpoints()
            .filter(|endpoint| endpoint.phase == Phase::Gone)
            .map(|endpoint| endpoint.id.clone())
            .collect();
        for id in ended {
            view.remove(&id);
        }

        view
    }

    /// Adds or replaces an endpoint and returns the previous one. Inserting [`Phase::Gone`] removes
    /// it.
    pub fn insert(&mut self, endpoint: Endpoint) -> Option<Endpoint> {
        if endpoint.phase == Phase::Gone {
            self.remove(&endpoint.id)
        } else {
            self.replace(sorted(endpoint))
        }
    }

    /// Adds or replaces a service, so that it keeps its names and VIPs while it has no endpoints.
    ///
    /// No hostname can then stand in for it, nor a container in another of the client's networks. Within its
    /// stack, neither can another stack's service.
    pub fn insert_service(&mut self, id: &str, service: Service) {
        self.remove_service(id);

        let id = Arc::<str>::from(id);
        self.update_service_indexes(&service, |ids| {
            ids.insert(Arc::clone(&id));
        });
        self.services.insert(id, service);
    }

    /// Removes the service with this id. Its endpoints stay.
    pub fn remove_service(&mut self, id: &str) -> Option<Service> {
        let service = self.services.remove(id)?;
        self.update_service_indexes(&service, |ids| {
            ids.remove(id);
        });
        Some(service)
    }

    /// The services with this name or alias, in lower case: those of a stack, or all if none is given.
    pub(super) fn services_named(
        &self,
        name: &str,
        stack: Option<&str>,
    ) -> impl Iterator<Item = &Service> {
        let ids = self.services_by_name.0.get(name).into_iter().flatten();
        ids.filter_map(|id| self.services.get(id))
            .filter(move |service| stack.is_none() || service.stack.as_deref() == stack)
    }

    pub(super) fn service_with_vip(&self, vip: IpAddr) -> Option<&Service> {
        self.services
            .get(self.services_by_vip.0.get(&vip)?.first()?)
    }

    /// Whether the name, in lower case, is an alias in this stack.
    pub(super) fn is_reserved(&self, stack: Option<&str>, name: &str) -> bool {
        stack.is_some()
            && self
                .services_named(name, stack)
                .any(|service| !service.name.eq_ignore_ascii_case(name))
    }

    /// Whether a service has this name or alias, in lower case.
    pub(super) fn has_service(&self, name: &str) -> bool {
        self.by_name.0.contains_key(name) || self.services_by_name.0.contains_key(name)
    }

    /// The endpoint with this id.
    #[must_use]
    pub fn endpoint(&self, id: &str) -> Option<&Endpoint> {
        self.endpoints.get(id)
    }

    /// Removes the endpoint with this id.
    pub fn remove(&mut self, id: &str) -> Option<Endpoint> {
        let endpoint = self.endpoints.remove(id)?;
        self.update_indexes(&endpoint, |ids| {
            ids.remove(id);
        });
        Some(endpoint)
    }

    /// Sets the network's name, so that `web` also resolves as `web.NETWORK`.
    #[must_use]
    pub fn named(mut self, network: impl Into<String>) -> Self {
        self.network = Some(network.into().to_ascii_lowercase());
        self
    }

    /// Sets the local node, whose tasks are favoured by
    /// [`ServicePolicy::PreferLocal`](super::ServicePolicy::PreferLocal).
    #[must_use]
    pub fn seen_from(mut self, node: impl Into<String>) -> Self {
        self.local_node = Some(node.into());
        self
    }

    /// Whether the task is local and its service prefers local tasks.
    pub(super) fn is_preferred(&self, task: &Endpoint) -> bool {
        task.policy == ServicePolicy::PreferLocal && self.local_node.as_ref() == Some(&task.node)
    }

    /// The name of the network, in lower case.
    #[must_use]
    pub fn network(&self) -> Option<&str> {
        self.network.as_deref()
    }

    /// Iterates over all endpoints, ordered by id.
    pub fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.endpoints.values()
    }

    /// Whether a task or a service has this address.
    #[must_use]
    pub fn contains_address(&self, addr: IpAddr) -> bool {
        self.by_address.0.contains_key(&addr)
            || self.by_vip.0.contains_key(&addr)
            || self.services_by_vip.0.contains_key(&addr)
    }

    /// Tasks whose service has this name or alias, in lower case.
    pub(super) fn with_service_name(&self, name: &str) -> impl Iterator<Item = &Endpoint> {
        self.resolve(self.by_name.0.get(name))
    }

    /// Tasks with this name, in lower case.
    pub(super) fn with_container_name(&self, name: &str) -> impl Iterator<Item = &Endpoint> {
        self.resolve(self.by_container_name.0.get(name))
    }

    /// Tasks with this host name, in lower case.
    pub(super) fn with_hostname(&self, name: &str) -> impl Iterator<Item = &Endpoint> {
        self.resolve(self.by_hostname.0.get(name))
    }

    /// Tasks with this address.
    pub(super) fn with_address(&self, addr: IpAddr) -> impl Iterator<Item = &Endpoint> {
        self.resolve(self.by_address.0.get(&addr))
    }

    /// The tasks behind a virtual IP.
    pub(super) fn with_vip(&self, vip: IpAddr) -> Vec<&Endpoint> {
        self.of_one_service(self.by_vip.0.get(&vip))
    }

    /// All virtual IPs, in ascending order.
    pub fn vips(&self) -> impl Iterator<Item = IpAddr> {
        let all = self.by_vip.0.keys().chain(self.services_by_vip.0.keys());
        BTreeSet::from_iter(all.copied()).into_iter()
    }

    /// All published ports, in ascending order.
    pub fn ports(&self) -> impl Iterator<Item = PortKey> {
        self.by_port.0.keys().copied()
    }

    /// The tasks behind a published port.
    pub(super) fn with_port(&self, port: PortKey) -> Vec<&Endpoint> {
        self.of_one_service(self.by_port.0.get(&port))
    }

    fn resolve<'v>(
        &'v self,
        ids: Option<&'v BTreeSet<Arc<str>>>,
    ) -> impl Iterator<Item = &'v Endpoint> {
        ids.into_iter()
            .flatten()
            .filter_map(|id| self.endpoints.get(id))
    }

    /// Keeps only one service's tasks if several claim the same VIP or port, so that their traffic
    /// is never mixed. Services with a ready task come first, and then the lowest id wins.
    fn of_one_service<'v>(&'v self, ids: Option<&'v BTreeSet<Arc<str>>>) -> Vec<&'v Endpoint> {
        let mut tasks: Vec<&Endpoint> = self.resolve(ids).collect();

        let owner = tasks
            .iter()
            .map(|task| (!task.takes_new_flows(), &task.service_id))
            .min();
        if let Some((_, owner)) = owner {
            tasks.retain(|task| task.service_id == *owner);
        }

        tasks
    }

    fn replace(&mut self, endpoint: Endpoint) -> Option<Endpoint> {
        let old = self.remove(&endpoint.id);

        let id = Arc::<str>::from(endpoint.id.as_str());
        self.update_indexes(&endpoint, |ids| {
            ids.insert(Arc::clone(&id));
        });
        self.endpoints.insert(id, endpoint);

        old
    }

    /// Applies `change` to the index entry of each name and VIP of the service.
    fn update_service_indexes(
        &mut self,
        service: &Service,
        change: impl Fn(&mut BTreeSet<Arc<str>>),
    ) {
        for name in service.aliases.iter().chain([&service.name]) {
            self.services_by_name
                .change(name.to_ascii_lowercase(), &change);
        }
        for vip in &service.vips {
            self.services_by_vip.change(*vip, &change);
        }
    }

    /// Applies `change` to the index entry of each name, address, VIP and port of the endpoint.
    fn update_indexes(&mut self, endpoint: &Endpoint, change: impl Fn(&mut BTreeSet<Arc<str>>)) {
        // A task is found under each of its service's names, and also as `SLOT.NAME`, which stays the same when the
        // task in that slot is replaced.
        let service_names = endpoint
            .aliases
            .iter()
            .chain([&endpoint.service_name])
            .filter(|name| !name.is_empty());

        for name in service_names {
            self.by_name.change(name.to_ascii_lowercase(), &change);

            if let Some(slot) = slot_of(endpoint) {
                let slot_name = format!("{slot}.{name}").to_ascii_lowercase();
                self.by_container_name.change(slot_name, &change);
            }
        }

        if !endpoint.container_name.is_empty() {
            let name = endpoint.container_name.to_ascii_lowercase();
            self.by_container_name.change(name, &change);
        }

        for name in &endpoint.hostnames {
            let name = name.strip_suffix('.').unwrap_or(name);
            if !name.is_empty() {
                self.by_hostname.change(name.to_ascii_lowercase(), &change);
            }
        }

        for addr in &endpoint.addresses {
            self.by_address.change(*addr, &change);
        }

        // Only services have VIPs and published ports.
        if endpoint.service_id.is_empty() {
            return;
        }
        for vip in &endpoint.vips {
            self.by_vip.change(*vip, &change);
        }
        for port in &endpoint.ports {
            self.by_port.change(port.key(), &change);
        }
    }
}

impl<K: Ord + Clone> Index<K> {
    fn change(&mut self, key: K, change: impl Fn(&mut BTreeSet<Arc<str>>)) {
        let ids = self.0.entry(key.clone()).or_default();
        change(ids);

        // Drop empty entries, because `vips`, `ports` and `contains_address` only look at the keys.
        if ids.is_empty() {
            self.0.remove(&key);
        }
    }
}

impl<K> Default for Index<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

/// The slot in a task's name, which is `SERVICE.SLOT.ID`.
pub(super) fn slot_of(endpoint: &Endpoint) -> Option<&str> {
    let rest = endpoint
        .container_name
        .strip_prefix(&endpoint.service_name)?
        .strip_prefix('.')?;
    rest.split_once('.').map(|(slot, _)| slot)
}

/// Sorts and deduplicates an endpoint's lists, so that they compare as sets and can be searched.
fn sorted(mut endpoint: Endpoint) -> Endpoint {
    sort(&mut endpoint.addresses);
    sort(&mut endpoint.vips);
    sort(&mut endpoint.aliases);
    sort(&mut endpoint.hostnames);
    sort(&mut endpoint.ports);
    sort(&mut endpoint.named_ports);
    endpoint
}

fn sort<T: Ord>(list: &mut Vec<T>) {
    list.sort();
    list.dedup();
}
