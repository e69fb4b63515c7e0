//! The accessors through which the node uses its worker.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use overlay_dataplane::DataPlane;
use overlay_gossip::tokio::Agent;
use swarm_diagnosis::{
    Diagnostics,
    findings::{Finding, gateway},
};
use swarm_io::Subscriber;
use swarm_state::Assignment;
#[cfg(feature = "unstable")]
use swarm_state::{
    AssignedTask,
    object::{Task, TaskStatus},
};
#[cfg(feature = "manager")]
use swarm_state::{object::HostNetworks, worker::AbsentMembers};

use super::{
    RenewError, Worker, attachments::Attachments, catalog_copy::CatalogCopy,
    leader_requests::LeaderRequests, network::NodeNetwork,
};
use crate::{credentials::Credentials, model::Workload, security::NodeIdentity};

/// The cluster, as this node sees it.
impl Worker {
    /// `None` before the first session of a new node.
    pub(crate) fn assignment(&self) -> Option<Arc<Assignment>> {
        self.cluster.assignment()
    }

    pub(crate) fn watch_assignment(&self) -> Subscriber<Option<Arc<Assignment>>> {
        self.cluster.assignment.subscribe()
    }

    pub(crate) fn catalog(&self) -> &CatalogCopy {
        &self.cluster.catalog
    }

    /// The assigned tasks, with the statuses that this node has reported.
    #[cfg(feature = "unstable")]
    pub(crate) fn assigned_tasks(&self) -> Vec<AssignedTask> {
        self.select_tasks(|_, _| true)
    }

    /// Like [`assigned_tasks`](Self::assigned_tasks), but copies only the tasks that are wanted.
    #[cfg(feature = "unstable")]
    pub(crate) fn select_tasks(
        &self,
        is_wanted: impl Fn(&Task, &TaskStatus) -> bool,
    ) -> Vec<AssignedTask> {
        let assignment = self.assignment();
        assignment
            .map(|assignment| self.reports.with_statuses(&assignment, is_wanted))
            .unwrap_or_default()
    }

    /// `None` before the first assignment.
    pub(crate) fn gossip(&self) -> Option<Agent> {
        self.cluster.gossip()
    }

    pub(crate) async fn wait_for_gossip(&self) -> Agent {
        self.cluster.wait_for_gossip().await
    }

    #[cfg(feature = "manager")]
    pub(crate) fn watch_absent_members(&self) -> Subscriber<AbsentMembers> {
        self.cluster.absent.subscribe()
    }

    #[cfg(feature = "manager")]
    pub(crate) fn members_changed(&self) -> impl Future<Output = ()> + use<> {
        self.cluster.members_changed()
    }

    /// Whether the managers have removed this node.
    pub(crate) fn watch_removed(&self) -> Subscriber<bool> {
        self.managers.watch_removed()
    }

    /// Records a removal that the node has learned of outside its session.
    pub(crate) fn note_removal(&self) {
        self.managers.note_removal();
    }

    /// Watches for the original's address, which is set if the leader finds this host to be a clone.
    pub(crate) fn watch_original(&self) -> Subscriber<Option<IpAddr>> {
        self.cluster.original.subscribe()
    }
}

/// Communication with the managers.
impl Worker {
    pub(crate) fn leader(&self) -> LeaderRequests {
        self.leader.clone()
    }

    /// Notifies the receiver whenever a leader registers this node in a new session.
    #[cfg(feature = "manager")]
    pub(crate) fn watch_sessions(&self) -> Subscriber<()> {
        self.cluster.session_started.subscribe()
    }

    pub(crate) fn credentials(&self) -> Credentials {
        self.managers.credentials()
    }

    /// Lets a node without a session try these managers next.
    pub(crate) fn suggest_managers(&self, managers: Vec<SocketAddr>) {
        if !self.leader.has_session() {
            self.managers.suggest(managers);
        }
    }

    /// Lets the node follow these managers, even though they may lack what its own manager has told it.
    #[cfg(feature = "manager")]
    pub(crate) fn abandon_history(&self, managers: Vec<SocketAddr>) {
        self.managers.history.abandon();
        for manager in managers {
            self.managers.add_address(manager);
        }
    }

    /// Whether the managers of the node's epoch have taken it in.
    pub(crate) fn has_returned(&self) -> bool {
        let epoch = self.credentials().epochs.own();
        self.return_failure().is_none()
            && self
                .assignment()
                .is_none_or(|assignment| assignment.epoch == epoch)
    }

    /// Waits until a session has begun or ended, or an attempt has failed, after this call.
    pub(crate) fn contact_changed(&self) -> impl Future<Output = ()> + use<> {
        let attempted = self.managers.contact.changed();
        let session_changed = self.leader.changed();
        async move {
            tokio::select! {
                () = attempted => {}
                () = session_changed => {}
            }
        }
    }

    pub(crate) fn return_failure(&self) -> Option<Finding> {
        self.managers.contact.return_failure()
    }

    /// Replaces the certificate for later connections.
    pub(crate) fn set_credentials(&self, credentials: Credentials) {
        self.managers.set_credentials(credentials);
    }

    /// Returns a certificate for a new key, and the address of the manager that issued it.
    pub(crate) async fn renew_certificate(&self) -> Result<(NodeIdentity, SocketAddr), RenewError> {
        self.managers.renew_certificate().await
    }

    /// Explains why the node has been without a session, if that has lasted for a while.
    pub(crate) fn session_finding(&self) -> Option<Finding> {
        self.managers
            .contact
            .finding(&self.credentials().identity.subject().validity())
    }
}

/// The host's network.
impl Worker {
    pub(crate) fn attachments(&self) -> Arc<Attachments> {
        Arc::clone(&self.attachments)
    }

    pub(crate) fn network(&self) -> &NodeNetwork {
        &self.network
    }

    pub(crate) fn data_plane(&self) -> &DataPlane {
        &self.network.data_plane
    }

    /// Replaces the managers' view of readiness with this node's own wherever it has one, because gossip is
    /// faster and needs no leader.
    pub(crate) fn refresh_readiness(&self, workloads: &mut [Workload]) {
        let Some(assignment) = self.assignment().filter(|_| self.network.is_enabled()) else {
            return;
        };

        for workload in workloads {
            if let Some(network) = assignment
                .networks
                .iter()
                .find(|network| network.name == workload.network)
            {
                self.data_plane()
                    .read(|plane| workload.refresh_readiness(plane, network.id));
            }
        }
    }

    /// Reads the host's routes now, and has the session report them if they have changed.
    #[cfg(feature = "manager")]
    pub(crate) async fn report_routes(&self) -> Option<HostNetworks> {
        super::host_routes::update(&self.network, &self.reports).await;
        self.reports.host_routes()
    }

    /// Reports a host network that overlaps the gateway bridge.
    pub(crate) fn gateway_finding(&self) -> Option<Finding> {
        gateway::examine(&self.reports.host_routes()?)
    }

    pub(crate) fn diagnostics(&self) -> &Diagnostics {
        &self.diagnostics
    }
}
