//! What the checks and probes of a node can see of it.

use std::sync::Arc;

use overlay_dataplane::{DataPlane, NetNs, Workload, WorkloadKind};
use swarm_io::Subscriber;
use swarm_io::addresses::NodeAddresses;
use swarm_state::{Assignment, TaskId};

/// The parts of a running node that the diagnosis reads.
#[derive(Clone, Debug)]
pub struct LocalNode {
    /// Its data plane.
    pub data_plane: Arc<DataPlane>,
    /// Its latest assignment from the leader.
    pub assignments: Subscriber<Option<Arc<Assignment>>>,
    /// Its addresses.
    pub addresses: NodeAddresses,
    /// The port on which all nodes gossip.
    pub gossip_port: u16,
}

impl LocalNode {
    pub(super) fn assignment(&self) -> Option<Arc<Assignment>> {
        self.assignments.get()
    }

    /// The namespace of a workload; `None` if it is not attached, or is a virtual machine.
    pub(super) fn netns(&self, id: TaskId) -> Option<Arc<NetNs>> {
        self.data_plane
            .read(|state| netns_of(state.workload(id.as_str())?))
    }
}

fn netns_of(workload: &Workload) -> Option<Arc<NetNs>> {
    let WorkloadKind::Namespace(netns) = &workload.kind else {
        return None;
    };
    Some(Arc::clone(netns))
}
