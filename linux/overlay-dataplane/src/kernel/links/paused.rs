//! Decides whether a paused data plane has to change the kernel in order to forward.

use nix::net::if_::{Interface, if_nameindex};

use super::are_in_place;
use crate::{
    kernel::{link_indexes::LinkIndexes, netlink::open_netlink},
    model::{
        link_names::{is_workload_link, overlay_link_name, tunnel_name},
        topology::{LocalNamespace, Topology},
    },
};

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
                !are_in_place(&netlink, topology, namespace)
            }
        })
    };
    let is_described = |link: &Interface| {
        let name = link.name().to_string_lossy();
        !is_workload_link(&name) || name.parse().is_ok_and(|name| indexes.of(&name).is_some())
    };

    let mut namespaces = topology.namespaces.values();
    namespaces.any(|namespace| is_cut_off(namespace))
        && if_nameindex().is_ok_and(|links| links.iter().all(is_described))
}
