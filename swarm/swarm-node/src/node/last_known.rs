//! What a node knows about networks and services without a leader, so that a program can repeat its
//! declarations when it restarts during an outage.
//!
//! The assignment is the best source, but covers only the node's own networks. For the others, a manager has
//! its copy of the state, and a worker saves the results of its earlier calls.

use std::{sync::Arc, time::Duration};

use swarm_state::{RequestError, RequestErrorKind, election::ELECTION_TIME};
use tokio::time::timeout;

use super::RawNode;
use crate::{
    model::{AttachableObjects, Network, Service},
    worker::Worker,
};

impl RawNode {
    /// Runs `ask_leader`, unless there is no leader and `find` finds the answer in what the node knows.
    pub(super) async fn or_last_known<T>(
        &self,
        ask_leader: impl Future<Output = Result<T, RequestError>>,
        find: impl Fn(AttachableObjects) -> Option<T>,
    ) -> Result<T, RequestError> {
        let had_leader = self.reaches_leader_soon().await;
        if !had_leader && let Some(known) = self.last_known().await.and_then(&find) {
            return Ok(known);
        }

        match ask_leader.await {
            // The session outlasts its leader by a few seconds.
            Err(error) if error.kind == RequestErrorKind::Unavailable => {
                self.last_known().await.and_then(&find).ok_or(error)
            }
            answer => answer,
        }
    }

    /// Only such a node needs to save the results of its calls.
    pub(super) fn worker_without_manager(&self) -> Option<Arc<Worker>> {
        let node = self.active().filter(|node| node.manager.is_none())?;
        Some(Arc::clone(&node.worker))
    }

    async fn reaches_leader_soon(&self) -> bool {
        let Some(node) = self.active() else {
            return false;
        };

        // Once the outage is a finding, further calls need not wait again.
        node.worker.session_finding().is_none()
            && timeout(SESSION_TIMEOUT, node.worker.leader().session())
                .await
                .is_ok()
    }

    async fn last_known(&self) -> Option<AttachableObjects> {
        let node = self.active()?;
        let assignment = node.assignment()?;
        let mut known = match self.read(AttachableObjects::new) {
            Ok(catalog) => catalog,
            Err(_) => node.worker.declarations().to_objects().await,
        };

        for network in &assignment.networks {
            let is_attachable = network.attachable && !network.ingress;
            known.set_network(
                &network.name,
                is_attachable.then(|| Network::of_assigned(network)),
            );
            known
                .services
                .retain(|service| !service.networks.contains(&network.name));
        }

        // An assignment also names the published services of other networks, but not their networks.
        for assigned in &assignment.services {
            let is_in_own_network = !assigned.aliases.is_empty();
            if is_in_own_network
                && !assigned.is_removed
                && let Some(service) = Service::of_assigned(&assignment, assigned, &known.networks)
            {
                known.services.retain(|other| other.name != service.name);
                known.services.push(service);
            }
        }
        Some(known)
    }
}

/// Enough for a node that has just started to find a running leader, or for one election.
const SESSION_TIMEOUT: Duration = ELECTION_TIME;
