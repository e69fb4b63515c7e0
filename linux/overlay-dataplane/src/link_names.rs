//! The names of the links in the host's namespace.

use overlay_core::Vni;
use overlay_linux::link::LinkName;

use crate::topology::LocalWorkload;

/// The VXLAN device of the ingress network.
pub(crate) const INGRESS_DEVICE: &str = "ofabric";
/// The bridge that connects workloads with networks outside of the cluster.
pub(crate) const GATEWAY_BRIDGE: &str = "docker_gwbridge";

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

/// The name of the interface with this index inside of a workload.
pub(crate) fn interface_name(index: usize) -> LinkName {
    name(&format!("eth{index}"))
}

/// For example `ve.f0000123.0`. The number is the inode of the workload's namespace, which has 32
/// bits. Unlike a part of the workload's id, it is unique whatever ids the caller chooses.
fn workload_link_name(prefix: &str, index: usize, workload: &LocalWorkload) -> LinkName {
    let inode = workload.netns.inode() & 0xffff_ffff;
    name(&format!("{prefix}.{inode:08x}.{index:x}"))
}

pub(crate) fn name(text: &str) -> LinkName {
    LinkName::new(text)
        .expect("with at most `MAX_INTERFACES`, all names have at most 15 characters")
}

/// The number of interfaces of a workload whose indexes fit into a name.
pub(crate) const MAX_INTERFACES: usize = 0xfff;
