//! Interface indexes, which nf_tables rules need in order to forward frames to our links.

use std::collections::{BTreeMap, BTreeSet};

use nix::net::if_::{Interface, if_nameindex, if_nametoindex};

use crate::{
    LinkName,
    kernel::{links, netlink::open_netlink},
    model::{
        link_names::{
            CHECKSUM_LANE, ECHO_DEVICE, GSO_LANE, gateway_link_name, is_workload_link, name,
            overlay_link_name, port_name, tunnel_name, tunnel_of,
        },
        shared_map::SharedMap,
        topology::{LocalNamespace, OverlayNetwork, Topology},
        touched::Touched,
    },
};

/// The indexes of a topology's links. Missing links are skipped; their failure has already been
/// reported. Cheap to clone and to compare with an earlier version.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct LinkIndexes(SharedMap<LinkName, u32>);

impl LinkIndexes {
    /// Looks up the indexes in the calling thread's namespace.
    pub(crate) fn read(topology: &Topology) -> Self {
        let mut listed = BTreeMap::new();
        for link in if_nameindex().iter().flatten() {
            listed.insert(link.name().to_string_lossy().into_owned(), link.index());
        }

        // A dump can fail, or miss a link while others change. We then ask for it by name.
        let names = link_names(topology, &Touched::everything_in(topology));
        let indexes = names.into_iter().filter_map(|link| {
            let index = listed
                .get(link.as_str())
                .copied()
                .or_else(|| look_up(&link))?;
            Some((link, index))
        });
        Self(indexes.collect())
    }

    /// Looks up only the links that are new, so none of the others may have been replaced.
    pub(crate) fn update(&mut self, topologies: [&Topology; 2], touched: &Touched) {
        let [before, after] = topologies.map(|topology| link_names(topology, touched));
        for link in before.difference(&after) {
            self.0.set(link.clone(), None);
        }
        for link in after {
            let index = self.of(&link).or_else(|| look_up(&link));
            self.0.set(link, index);
        }
    }

    pub(crate) fn of(&self, link: &LinkName) -> Option<u32> {
        self.0.get(link).copied()
    }

    /// Whether a link has been deleted and created again since `earlier`. Older kernels delete the
    /// chains of a link together with it.
    pub(crate) fn has_replaced_links(&self, earlier: &Self) -> bool {
        let changed = self.0.changed_keys(&earlier.0);
        changed
            .iter()
            .any(|link| self.0.contains_key(link) && earlier.0.contains_key(link))
    }
}

/// The links of the touched networks and namespaces, and those of the host.
fn link_names(topology: &Topology, touched: &Touched) -> BTreeSet<LinkName> {
    let mut names = BTreeSet::new();
    for lane in [CHECKSUM_LANE, GSO_LANE] {
        names.extend([lane.entry, lane.exit].map(name));
    }
    if topology.ingress_with_echo_device().is_some() {
        names.insert(name(ECHO_DEVICE));
    }

    for id in &touched.networks {
        if let Some(device) = tunnel_of(topology, id) {
            if topology
                .network(id)
                .is_some_and(OverlayNetwork::is_in_user_space)
            {
                names.insert(port_name(&device));
            }
            names.insert(device);
        }
    }

    let inodes = touched.namespaces.iter();
    for namespace in inodes.filter_map(|inode| topology.namespaces.get(inode)) {
        let netns = &namespace.netns;
        names.extend(
            namespace
                .interfaces()
                .map(|link| overlay_link_name(netns, link)),
        );
        if namespace.is_on_gateway_bridge() {
            names.insert(gateway_link_name(netns));
        }
    }
    names
}

fn look_up(link: &LinkName) -> Option<u32> {
    if_nametoindex(link.as_str()).ok()
}

/// Whether workloads are connected to a user-space network that cannot forward their frames without a pass,
/// because it lacks its tunnel or is as version 0.3 left it. `false` if the host has links of other workloads too,
/// because a pass would delete those.
pub(crate) fn lacks_only_tunnels(topology: &Topology) -> bool {
    let Ok(netlink) = open_netlink() else {
        return false;
    };
    let indexes = LinkIndexes::read(topology);

    let is_cut_off = |namespace: &LocalNamespace| {
        let workloads = namespace.workloads.iter();
        let mut interfaces = workloads.flat_map(|workload| topology.interfaces(workload));
        interfaces.any(|link| {
            let own = overlay_link_name(&namespace.netns, link.interface);
            if !link.network.is_in_user_space() || indexes.of(&own).is_none() {
                return false;
            }

            // Version 0.3 gave the workloads' links other settings, and had no rules to switch their frames.
            if link.network.has_tunnel {
                indexes.of(&tunnel_name(link.network.vni)).is_none()
            } else {
                !links::are_in_place(&netlink, topology, namespace)
            }
        })
    };
    let is_described = |link: &Interface| {
        let name = link.name().to_string_lossy();
        !is_workload_link(&name) || indexes.0.get(name.as_ref()).is_some()
    };

    let mut namespaces = topology.namespaces.values();
    namespaces.any(|namespace| is_cut_off(namespace))
        && if_nameindex().is_ok_and(|links| links.iter().all(is_described))
}
