//! Interface indexes, which nf_tables rules need in order to forward frames to our links.

use std::collections::{BTreeMap, BTreeSet};

use nix::net::if_::{if_nameindex, if_nametoindex};

use crate::{
    LinkName,
    model::{
        link_names::{
            CHECKSUM_LANE, ECHO_DEVICE, GSO_LANE, gateway_link_name, name, overlay_link_name,
            port_name, tunnel_of,
        },
        shared_map::SharedMap,
        topology::{DesiredState, OverlayNetwork, Topology},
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

    /// What has to be rebuilt on the way from an earlier state and its indexes to `state` and these. That is
    /// everything if a link has come, gone or been replaced for another reason than the change of the state.
    pub(crate) fn touched_since(
        &self,
        earlier: Option<&(DesiredState, Self)>,
        state: &DesiredState,
    ) -> Touched {
        let Some((before, former)) = earlier else {
            return Touched::everything_in(&state.topology);
        };
        let touched = Touched::between(Some(before), state);
        if touched.is_everything {
            return touched;
        }

        let [old, new] = [before, state].map(|of| link_names(&of.topology, &touched));
        let changed = self.0.changed_keys(&former.0);
        if changed
            .into_iter()
            .all(|link| old.contains(link) != new.contains(link))
        {
            touched
        } else {
            Touched::everything_between(Some(before), state)
        }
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
