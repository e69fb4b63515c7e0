//! Interface indexes, which nf_tables rules need in order to forward frames to our links.

use std::{collections::BTreeMap, mem};

use nix::net::if_::{Interface, if_nameindex, if_nametoindex};

use crate::{
    LinkName,
    model::{
        link_names::{
            CHECKSUM_LANE, ECHO_DEVICE, GSO_LANE, INGRESS_DEVICE, gateway_link_name,
            is_workload_link, name, overlay_link_name, port_name, tunnel_name, user_space_tunnels,
        },
        topology::{LocalWorkload, Topology},
    },
};

/// The indexes of a topology's links. Missing links are skipped; their failure has already been
/// reported.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct LinkIndexes(BTreeMap<LinkName, u32>);

impl LinkIndexes {
    /// Looks up the indexes in the calling thread's namespace.
    pub(crate) fn read(topology: &Topology) -> Self {
        // A dump can fail, or miss a link while others change. `update` then asks for it by name.
        let mut indexes = Self::default();
        for link in if_nameindex().iter().flatten() {
            if let Ok(name) = link.name().to_string_lossy().parse() {
                indexes.0.insert(name, link.index());
            }
        }
        indexes.update(topology);
        indexes
    }

    /// Looks up only the links that are new, so none of the others may have been replaced.
    pub(crate) fn update(&mut self, topology: &Topology) {
        let mut names = Vec::new();
        for lane in [CHECKSUM_LANE, GSO_LANE] {
            names.extend([lane.entry, lane.exit].map(name));
        }
        if topology.ingress.is_some() {
            names.push(name(INGRESS_DEVICE));
        }
        if topology.ingress_with_echo_device().is_some() {
            names.push(name(ECHO_DEVICE));
        }
        names.extend(
            topology
                .overlays
                .values()
                .map(|network| tunnel_name(network.vni)),
        );
        names.extend(user_space_tunnels(topology).map(|(_, _, device)| port_name(&device)));

        for namespace in topology.namespaces.values() {
            let netns = &namespace.netns;
            names.extend(
                namespace
                    .interfaces()
                    .map(|interface| overlay_link_name(netns, interface)),
            );
            if namespace.is_on_gateway_bridge() {
                names.push(gateway_link_name(netns));
            }
        }

        let known = Self(mem::take(&mut self.0));
        for link in names {
            if let Some(index) = known
                .of(&link)
                .or_else(|| if_nametoindex(link.as_str()).ok())
            {
                self.0.insert(link, index);
            }
        }
    }

    pub(crate) fn of(&self, link: &LinkName) -> Option<u32> {
        self.0.get(link).copied()
    }

    /// Whether a link has been deleted and created again since `earlier`. Older kernels delete the
    /// chains of a link together with it.
    pub(crate) fn has_replaced_links(&self, earlier: &Self) -> bool {
        self.0
            .iter()
            .any(|(link, index)| earlier.of(link).is_some_and(|former| former != *index))
    }
}

/// Whether workloads are connected to a user-space network that has no tunnel device, which is how version 0.3
/// leaves them. `false` if the host has links of other workloads too, because a pass would delete those.
pub(crate) fn lacks_only_tunnels(topology: &Topology) -> bool {
    let indexes = LinkIndexes::read(topology);
    let lacks_tunnel = |workload: &LocalWorkload| {
        topology.interfaces(workload).any(|link| {
            let own = overlay_link_name(&workload.netns, link.interface);
            link.network.is_in_user_space()
                && indexes.of(&own).is_some()
                && indexes.of(&tunnel_name(link.network.vni)).is_none()
        })
    };
    let is_described = |link: &Interface| {
        let name = link.name().to_string_lossy();
        !is_workload_link(&name) || indexes.0.contains_key(name.as_ref())
    };

    let mut workloads = topology.workloads.values();
    workloads.any(|workload| lacks_tunnel(workload))
        && if_nameindex().is_ok_and(|links| links.iter().all(is_described))
}
