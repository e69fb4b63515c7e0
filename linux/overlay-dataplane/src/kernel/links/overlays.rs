//! The tunnel devices of the overlay networks, and their FDB entries.

use overlay_linux::link::{Desired, FdbEntry, Link, Vxlan};

use super::{
    ignore_router_advertisements, ingress, set_ipv6, suppress_link_local_address, user_space,
};
use crate::{
    MacAddr, NetworkId,
    model::{
        link_names::tunnel_name,
        tables::{self, FloodList, RemoteEndpoints},
        topology::{DesiredState, OverlayNetwork, Topology},
        touched::Touched,
    },
};

/// Adds the tunnel device of a network, if it has one. It answers ARP and neighbour discovery for workloads on
/// other hosts.
pub(super) fn add_device(desired: &mut Desired, topology: &Topology, network: &OverlayNetwork) {
    if !network.has_tunnel {
        return;
    }

    let device = tunnel_name(network.vni);
    let link = if network.is_in_user_space() {
        user_space::tunnel(desired, topology, network, &device)
    } else {
        let vxlan = Vxlan {
            port: topology.vxlan_port,
            ..Vxlan::new(network.vni, topology.underlay.addr).with_proxy()
        };
        Link::vxlan(vxlan).with_mtu(topology.mtu_of(network))
    };
    desired.links.insert(device.clone(), link);

    suppress_link_local_address(desired, topology, device.as_str());
    ignore_router_advertisements(desired, topology, device.as_str());

    // A VXLAN device only proxies neighbour discovery if IPv6 is enabled on it, which may not be the
    // host's default. It does not need an address.
    if network.has_ipv6 && !network.is_in_user_space() {
        set_ipv6(desired, device.as_ref(), "disable_ipv6", "0");
    }
}

/// Adds the FDB and neighbour entries for the remote endpoints and flood lists of the touched networks, leaving
/// out any that `except` also has. The cost is proportional to the difference between the two states.
pub(super) fn add_remote_endpoints(
    desired: &mut Desired,
    state: &DesiredState,
    touched: &Touched,
    except: Option<&DesiredState>,
) {
    let topology = &state.topology;

    for id in &touched.networks {
        let Some(network) = topology.network(id) else {
            continue;
        };

        // The user-space data plane has its own tables. The ingress network still needs neighbour entries in the
        // kernel, because the host's stack routes into it.
        let ingress = topology.ingress_named(id);
        if network.is_in_user_space() && ingress.is_none() {
            continue;
        }

        // If the device or the addressing differs, the states have no entries in common, even for the same endpoints.
        let except = except.filter(|former| has_same_entries(topology, &former.topology, id));
        let (known, known_vteps) = match except {
            Some(DesiredState { tables, .. }) => (tables.remote_of(id), tables.flood_list_of(id)),
            None => (RemoteEndpoints::default(), FloodList::default()),
        };

        let device = tunnel_name(network.vni);
        // Endpoints with the same address share a neighbour entry, so they change together.
        let all = state.tables.remote_of(id);
        for remote in all
            .changed_keys(&known)
            .into_iter()
            .flat_map(|key| tables::remote_with_ip(&all, key.ip))
        {
            match ingress {
                Some(ingress) => ingress::add_workload(desired, topology, ingress, remote),
                None => desired.add_remote(&device, *remote),
            }
        }

        // The all-zero MAC address is the VXLAN device's flood entry.
        for vtep in state.tables.flood_list_of(id).changed_keys(&known_vteps) {
            if known_vteps.get(vtep).is_none() {
                desired.fdb.insert(FdbEntry {
                    dev: device.clone(),
                    mac: MacAddr::ZERO,
                    dst: *vtep,
                    vni: None,
                });
            }
        }
    }
}

/// Whether an endpoint of a network has the same entries on the same device in both topologies.
fn has_same_entries(one: &Topology, other: &Topology, id: &NetworkId) -> bool {
    if let (Some(network), Some(other)) = (one.overlays.get(id), other.overlays.get(id)) {
        return network.vni == other.vni && network.is_in_user_space() == other.is_in_user_space();
    }

    // Mesh addresses depend on the host's own address and on the IP versions.
    one.ingress_named(id).is_some() && one.ingress == other.ingress && one.gateway == other.gateway
}
