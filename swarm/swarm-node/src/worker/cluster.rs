//! What this node knows about the cluster.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use overlay_gossip::tokio::Agent;
use overlay_lb::swarm::{
    View,
    dns::{Answer, Question, answer},
};
use swarm_state::{AssignedTask, Assignment, NetworkId, TaskId};
use tokio::sync::watch;

use super::endpoints::EndpointTables;
use crate::dataplane::published_ports::PublishedPorts;

/// The node's assignment from the leader, and the endpoints in the gossip tables of its networks.
pub(crate) struct ClusterView {
    /// `None` before the first session.
    pub(crate) assignment: watch::Sender<Option<Arc<Assignment>>>,
    pub(super) endpoints: watch::Sender<EndpointTables>,
    published_ports: Mutex<PublishedPorts>,
    /// `None` before the first assignment.
    pub(crate) gossip: watch::Sender<Option<Agent>>,
    /// Changes whenever a leader has registered this node.
    pub(crate) session_started: watch::Sender<()>,
}

impl ClusterView {
    /// Starts with the assignment that the node had before its restart, if any.
    pub(super) fn new(assignment: Option<Assignment>) -> Self {
        Self {
            assignment: watch::Sender::new(assignment.map(Arc::new)),
            endpoints: watch::Sender::default(),
            published_ports: Mutex::default(),
            gossip: watch::Sender::new(None),
            session_started: watch::Sender::default(),
        }
    }

    pub(crate) fn assignment(&self) -> Option<Arc<Assignment>> {
        self.assignment.borrow().clone()
    }

    pub(crate) fn gossip(&self) -> Option<Agent> {
        self.gossip.borrow().clone()
    }

    pub(super) fn ingress_network(&self) -> Option<NetworkId> {
        let assignment = self.assignment()?;
        assignment
            .networks
            .iter()
            .find(|network| network.ingress)
            .map(|network| network.id)
    }

    /// The backends of each published port. Must not be locked while the endpoints are read:
    /// changes lock the endpoints first.
    pub(super) fn published_ports(&self) -> MutexGuard<'_, PublishedPorts> {
        self.published_ports
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a task reaches addresses outside of the swarm: not if all its overlay networks are
    /// internal.
    pub(super) fn has_default_route(&self, assigned: &AssignedTask) -> bool {
        let assignment = self.assignment();
        let networks = assignment
            .iter()
            .flat_map(|assignment| &assignment.networks);
        let mut overlays = networks
            .filter(|network| !network.ingress && assigned.task.attachment(network.id).is_some())
            .peekable();
        overlays.peek().is_none() || overlays.any(|network| !network.internal)
    }

    /// Answers a question of a task with the endpoints of its networks, without the ingress
    /// network.
    pub(super) fn resolve(&self, task: TaskId, question: Question<'_>) -> Answer {
        let Some(assignment) = self.assignment() else {
            return answer(&[], question);
        };
        let Some(assigned) = assignment.task(task) else {
            return answer(&[], question);
        };
        let networks = assignment
            .networks
            .iter()
            .filter(|network| !network.ingress);
        let networks = networks.filter(|network| assigned.task.attachment(network.id).is_some());
        let endpoints = self.endpoints.borrow();
        let views: Vec<&View> = networks
            .filter_map(|network| endpoints.views.get(&network.id))
            .collect();
        let mut question = question;
        question.stack = assigned.stack().map(String::as_str);
        answer(&views, question)
    }
}
