//! The names of the links in the host's namespace.

use overlay_core::Vni;
use overlay_linux::link::LinkName;

use crate::topology::LocalWorkload;

/// The host's device in the ingress network: a VXLAN device, or one end of a veth pair.
pub(crate) const INGRESS_DEVICE: &str = "swarm-ingress";
/// The other end of that veth pair, if the user-space data plane forwards the ingress network.
pub(crate) const INGRESS_PORT: &str = "swarm-ingress-u";
/// The bridge that connects workloads with networks outside of the cluster.
pub(crate) const GATEWAY_BRIDGE: &str = "swarm-gateway";
/// Matches all names of [`gateway_link_name`] in nf_tables rules.
pub(crate) const GATEWAY_LINKS: &str = "vg.*";

pub(crate) fn bridge_name(vni: Vni) -> LinkName {
    name(&format!("ob{:06x}", vni.get()))
}

pub(crate) fn vxlan_name(vni: Vni) -> LinkName {
    name(&format!("ov{:06x}", vni.get()))
}

/// The host's end of a workload's interface in an overlay network.
pub(crate) fn overlay_link_name(index: usize, workload: &LocalWorkload) -> LinkName {
    workload_link_name("ve", index, workload)
}

/// The host's end of a workload's interface on the gateway bridge.
pub(crate) fn gateway_link_name(workload: &LocalWorkload) -> LinkName {
    workload_link_name("vg", workload.interfaces.len(), workload)
}

/// The workload's end of that interface. It is the last one.
pub(crate) fn gateway_interface_name(workload: &LocalWorkload) -> LinkName {
    interface_name(workload.interfaces.len())
}

/// The name of the interface with this index inside of a workload.
pub(crate) fn interface_name(index: usize) -> LinkName {
    name(&format!("eth{index}"))
}

/// For example `ve.f0000123.000`. The number is the inode of the workload's namespace, which has 32
/// bits. Unlike a part of the workload's id, it is unique whatever ids the caller chooses.
fn workload_link_name(prefix: &str, index: usize, workload: &LocalWorkload) -> LinkName {
    let inode = workload.netns.inode() & 0xffff_ffff;
    name(&format!("{prefix}.{inode:08x}.{index:03x}"))
}

pub(crate) fn name(text: &str) -> LinkName {
    LinkName::new(text)
        .expect("with at most `MAX_INTERFACES`, all names have at most 15 characters")
}

/// The number of interfaces of a workload whose indexes fit into a name.
pub(crate) const MAX_INTERFACES: usize = 0xfff;
