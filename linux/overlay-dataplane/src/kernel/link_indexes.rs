//! Interface indexes, which nf_tables rules need in order to forward frames to our links.

use std::{collections::BTreeMap, mem};

use nix::net::if_::{if_nameindex, if_nametoindex};

use crate::{
    LinkName,
    model::{
        link_names::{
            CHECKSUM_LANE, ECHO_DEVICE, GSO_LANE, INGRESS_DEVICE, gateway_link_name, name,
            overlay_link_name, port_name, tunnel_name, user_space_tunnels,
        },
        topology::Topology,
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
