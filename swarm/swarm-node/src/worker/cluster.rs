//! What this node knows about the cluster.

use std::{net::IpAddr, sync::Arc};

use overlay_gossip::tokio::Agent;
use swarm_io::{Publisher, Subscriber};
use swarm_state::{Assignment, NetworkId, worker::AbsentMembers};
use tokio::sync::Notify;

use super::catalog_copy::CatalogCopy;

/// Reads the node's assignment and what its background tasks have found out. Each value has one task that writes it.
#[derive(Clone)]
pub(super) struct ClusterWatch {
    /// `None` before the first session. The data plane gets each assignment before it appears here.
    pub(super) assignment: Subscriber<Option<Arc<Assignment>>>,
    /// The last assignment that this daemon has saved, or has failed to save.
    pub(super) saved_assignment: Subscriber<Option<Arc<Assignment>>>,
    /// Notified when the managers may no longer have one of the tasks that have ended here.
    pub(super) task_cleanup: Arc<Notify>,
    pub(super) catalog: Arc<CatalogCopy>,
    /// `None` before the first assignment.
    pub(super) gossip: Subscriber<Option<Agent>>,
    /// Nodes whose daemons gossip cannot reach, grouped by how their hosts respond.
    pub(super) absent: Subscriber<AbsentMembers>,
    /// Changes whenever a leader has registered this node.
    #[cfg_attr(not(feature = "manager"), expect(dead_code, reason = "for handovers"))]
    pub(super) session_started: Subscriber<()>,
    /// Changes whenever a session has broken, or could not be opened.
    pub(super) session_failed: Subscriber<()>,
    /// The original's address, if the leader has found this host to be a clone.
    pub(super) original: Subscriber<Option<IpAddr>>,
}

/// The other ends of a [`ClusterWatch`], by the task that owns them.
#[derive(Default)]
pub(super) struct ClusterPublishers {
    pub(super) session: SessionPublishers,
    pub(super) gossip: GossipPublishers,
    pub(super) saved_assignment: Publisher<Option<Arc<Assignment>>>,
}

#[derive(Default)]
pub(super) struct SessionPublishers {
    /// Shared with the blocking thread that applies an assignment for the session.
    pub(super) assignment: Arc<Publisher<Option<Arc<Assignment>>>>,
    pub(super) started: Publisher<()>,
    pub(super) failed: Publisher<()>,
    pub(super) original: Publisher<Option<IpAddr>>,
}

#[derive(Default)]
pub(super) struct GossipPublishers {
    pub(super) agent: Publisher<Option<Agent>>,
    pub(super) absent: Publisher<AbsentMembers>,
}

impl ClusterWatch {
    /// Starts with the assignment that the node had before its restart, if any.
    pub(super) fn new(assignment: Option<Arc<Assignment>>) -> (Self, ClusterPublishers) {
        let publishers = ClusterPublishers::default();
        let ClusterPublishers {
            session,
            gossip,
            saved_assignment,
        } = &publishers;
        session.assignment.set(assignment);

        let cluster = Self {
            assignment: session.assignment.subscribe(),
            saved_assignment: saved_assignment.subscribe(),
            task_cleanup: Arc::default(),
            catalog: Arc::default(),
            gossip: gossip.agent.subscribe(),
            absent: gossip.absent.subscribe(),
            session_started: session.started.subscribe(),
            session_failed: session.failed.subscribe(),
            original: session.original.subscribe(),
        };
        (cluster, publishers)
    }

    pub(super) fn assignment(&self) -> Option<Arc<Assignment>> {
        self.assignment.get()
    }

    pub(super) fn gossip(&self) -> Option<Agent> {
        self.gossip.get()
    }

    /// Waits until the gossip agent runs, which needs an assignment and a free port.
    pub(super) async fn wait_for_gossip(&self) -> Agent {
        let mut agents = self.gossip.subscribe();
        loop {
            if let Some(agent) = self.gossip() {
                return agent;
            }
            agents.changed().await;
        }
    }

    /// Waits until gossip's list of members has changed after this call.
    pub(super) fn members_changed(&self) -> impl Future<Output = ()> + use<> {
        let mut agents = self.gossip.subscribe();
        let known = agents.get().map(|agent| (agent.members(), agent));
        async move {
            let Some((members, agent)) = known else {
                return agents.changed().await;
            };

            // Most notifications are about records, and leave the list untouched.
            Subscriber::from(agent.changed())
                .wait_until(|_| !Arc::ptr_eq(&agent.members(), &members))
                .await;
        }
    }

    pub(super) fn ingress_network(&self) -> Option<NetworkId> {
        let assignment = self.assignment()?;
        let network = assignment.networks.iter().find(|network| network.ingress)?;
        Some(network.id)
    }
}
