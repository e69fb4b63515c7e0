//! The destinations on other hosts. They change often, so the cost of an update depends only on its size.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use overlay_linux::{
    fast_path::{Destination, Key, Tunnel},
    link::{IpVersion, RemoteEndpoint},
};

use super::{layout::any_address, shared_entries::SharedEntries};
use crate::{
    NetworkId,
    model::{tables::RemoteEndpoints, topology::DesiredState},
};

#[derive(Debug, Default)]
pub(super) struct Remotes {
    applied: BTreeMap<NetworkId, (Scope, RemoteEndpoints)>,
    /// The VTEP of each key. There can be several while one endpoint replaces another.
    entries: BTreeSet<(Key, IpAddr)>,
}

/// What a network's keys depend on.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Scope {
    tunnel: Tunnel,
    is_mesh: bool,
}

impl Remotes {
    /// Takes over the endpoints of the `changed` networks, and returns the keys that have changed. Only those
    /// that are in `tunnels` have entries.
    pub(super) fn update(
        &mut self,
        desired: &DesiredState,
        changed: &BTreeSet<NetworkId>,
        tunnels: &SharedEntries<NetworkId, Tunnel>,
    ) -> BTreeSet<Key> {
        let mut before = BTreeMap::new();
        let mut after = BTreeMap::new();
        for id in changed {
            before.extend(self.applied.remove(id));

            if let Some(tunnel) = tunnels.get(id) {
                let is_mesh = !desired.topology.overlays.contains_key(id);
                let wanted = (Scope { tunnel, is_mesh }, desired.tables.remote_of(id));
                self.applied.insert(id.clone(), wanted.clone());
                after.extend([wanted]);
            }
        }

        let removed = difference(&before, &after);
        let added = difference(&after, &before);
        for entry in &removed {
            self.entries.remove(entry);
        }
        self.entries.extend(&added);

        removed
            .into_iter()
            .chain(added)
            .map(|(key, _)| key)
            .collect()
    }

    /// Returns `None` too if several hosts have the addresses, which is left to the tunnel.
    pub(super) fn destination(&self, key: Key) -> Option<Destination> {
        let lowest = (key, any_address(IpVersion::V4));
        let mut matching = self
            .entries
            .range(lowest..)
            .take_while(|(other, _)| *other == key);
        match (matching.next(), matching.next()) {
            (Some((_, vtep)), None) => Some(Destination::Remote(*vtep)),
            _ => None,
        }
    }

    pub(super) const fn entries(&self) -> &BTreeSet<(Key, IpAddr)> {
        &self.entries
    }
}

impl Scope {
    fn keys_of(self, endpoint: &RemoteEndpoint) -> Vec<Key> {
        let addresses = match endpoint.ip {
            IpAddr::V4(_) if self.is_mesh => {
                [IpVersion::V4, IpVersion::V6].map(any_address).to_vec()
            }
            IpAddr::V6(ip) if self.is_mesh || ip.is_unicast_link_local() => Vec::new(),
            IpAddr::V4(_) | IpAddr::V6(_) => vec![endpoint.ip],
        };
        addresses
            .into_iter()
            .map(|ip| Key::in_network(self.tunnel, endpoint.mac, ip))
            .collect()
    }
}

/// The entries of the endpoints that only `one` has.
fn difference(
    one: &BTreeMap<Scope, RemoteEndpoints>,
    other: &BTreeMap<Scope, RemoteEndpoints>,
) -> Vec<(Key, IpAddr)> {
    let none = RemoteEndpoints::default();
    let mut entries = Vec::new();
    for (scope, endpoints) in one {
        for endpoint in endpoints.changed_keys(other.get(scope).unwrap_or(&none)) {
            if endpoints.get(endpoint).is_some() {
                entries.extend(
                    scope
                        .keys_of(endpoint)
                        .into_iter()
                        .map(|key| (key, endpoint.vtep)),
                );
            }
        }
    }
    entries
}
