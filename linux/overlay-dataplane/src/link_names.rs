//! The names of the links in the node's namespace.

use overlay_core::Vni;
use overlay_linux::link::LinkName;
use swarm_state::TaskId;

/// The VXLAN device of the ingress network.
pub(super) const INGRESS_DEVICE: &str = "ofabric";
/// The bridge that connects tasks with networks outside of the swarm.
pub(super) const GATEWAY_BRIDGE: &str = "docker_gwbridge";

pub(super) fn bridge_name(vni: Vni) -> LinkName {
    name(&format!("ob{:06x}", vni.get()))
}

pub(super) fn vxlan_name(vni: Vni) -> LinkName {
    name(&format!("ov{:06x}", vni.get()))
}

/// The host's side of a task's interface on an overlay network.
pub(super) fn overlay_link_name(index: usize, task: TaskId) -> LinkName {
    task_link_name("ve", index, task)
}

pub(super) fn gateway_link_name(index: usize, task: TaskId) -> LinkName {
    task_link_name("vg", index, task)
}

/// `ve.<index><10 characters of the task's id>`: 14 of the 15 characters that a name may have.
fn task_link_name(prefix: &str, index: usize, task: TaskId) -> LinkName {
    let id: String = task.as_str().chars().take(10).collect();
    name(&format!("{prefix}.{index:x}{id}"))
}

pub(super) fn name(text: &str) -> LinkName {
    LinkName::new(text).expect("all names above have at most 15 letters, digits and dots")
}
