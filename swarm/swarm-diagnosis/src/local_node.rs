//! What the checks and probes of a node can see of it.

use std::{sync::Arc, time::Duration};

use overlay_dataplane::{DataPlane, NetNs, ProbeAnnouncement, ProbeFlows, Workload, WorkloadKind};
use swarm_io::Subscriber;
use swarm_io::addresses::NodeAddresses;
use swarm_state::{Assignment, TaskId};
use tokio::time::timeout;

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

    /// Keeps flows out of this node's connection counts. Returns once its rules know them.
    pub(super) async fn announce_probes(&self, flows: ProbeFlows) -> ProbeAnnouncement {
        let stays_in_workload = flows.sender.is_some() && flows.server.ip().is_loopback();
        let announcement = self.data_plane.announce_probes(flows);
        if !stays_in_workload {
            self.wait_for_rules().await;
        }
        announcement
    }

    /// Gives up after a while, because a data plane that is paused or stuck is all the more reason for a trace.
    pub(super) async fn wait_for_rules(&self) {
        let _ = timeout(PASS_TIMEOUT, self.data_plane.sync()).await;
    }
}

fn netns_of(workload: &Workload) -> Option<Arc<NetNs>> {
    let WorkloadKind::Namespace(netns) = &workload.kind else {
        return None;
    };
    Some(Arc::clone(netns))
}

/// Leaves a second to answer the manager.
const PASS_TIMEOUT: Duration = Duration::from_secs(3);
