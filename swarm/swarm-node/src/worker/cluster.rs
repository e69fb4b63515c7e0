//! What this node knows about the cluster.

use std::{net::IpAddr, sync::Arc};

use overlay_gossip::tokio::Agent;
use swarm_state::{Assignment, NetworkId, worker::AbsentMembers};
use tokio::sync::{Notify, watch};

use super::catalog_copy::CatalogCopy;

/// The node's assignment from the leader, and its gossip agent. Clones share them.
#[derive(Clone)]
pub(super) struct ClusterWatch {
    /// `None` before the first session. The data plane gets each assignment before it appears here.
    pub(super) assignment: watch::Sender<Option<Arc<Assignment>>>,
    /// The last assignment that this daemon has saved, or has failed to save.
    pub(super) saved_assignment: watch::Sender<Option<Arc<Assignment>>>,
    /// Notified when the managers may no longer have one of the tasks that have ended here.
    pub(super) task_cleanup: Arc<Notify>,
    pub(super) catalog: CatalogCopy,
    /// `None` before the first assignment.
    pub(super) gossip: watch::Sender<Option<Agent>>,
    /// Nodes whose daemons gossip cannot reach, grouped by how their hosts respond.
    pub(super) absent: watch::Sender<AbsentMembers>,
    /// Changes whenever a leader has registered this node.
    pub(super) session_started: watch::Sender<()>,
    /// Changes whenever a session has broken, or could not be opened.
    pub(super) session_failed: watch::Sender<()>,
    /// Whether the managers have removed the node from the swarm.
    pub(super) removed: watch::Sender<bool>,
    /// The original's address, if the leader has found this host to be a clone.
    pub(super) original: watch::Sender<Option<IpAddr>>,
}

impl ClusterWatch {
    /// Starts with the assignment that the node had before its restart, if any.
    pub(super) fn new(assignment: Option<Arc<Assignment>>) -> Self {
        Self {
            assignment: watch::Sender::new(assignment),
            saved_assignment: watch::Sender::new(None),
            task_cleanup: Arc::default(),
            catalog: CatalogCopy::default(),
            gossip: watch::Sender::new(None),
            absent: watch::Sender::default(),
            session_started: watch::Sender::default(),
            session_failed: watch::Sender::default(),
            removed: watch::Sender::new(false),
            original: watch::Sender::new(None),
        }
    }

    pub(super) fn assignment(&self) -> Option<Arc<Assignment>> {
        self.assignment.borrow().clone()
    }

    pub(super) fn gossip(&self) -> Option<Agent> {
        self.gossip.borrow().clone()
    }

    /// Waits until the gossip agent runs, which needs an assignment and a free port.
    pub(super) async fn wait_for_gossip(&self) -> Agent {
        let mut agents = self.gossip.subscribe();
        loop {
            if let Some(agent) = self.gossip() {
                return agent;
            }
            let _ = agents.changed().await; // `self` has the sender
        }
    }

    pub(super) fn ingress_network(&self) -> Option<NetworkId> {
        let assignment = self.assignment()?;
        let network = assignment.networks.iter().find(|network| network.ingress)?;
        Some(network.id)
    }
}
