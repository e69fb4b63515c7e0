//! Delays requests that would fail only because the swarm is in a transient state.
//!
//! Elections, transfers of the leadership and changes of the Raft group are not handled here:
//! [`Raft::propose`](overlay_raft::tokio::Raft::propose) waits for those.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use swarm_state::{
    NodeId, Operation, Reply, RequestError, RequestErrorKind, State, election::election_and,
    spec::NodeRole,
};
use tokio::time::timeout;

use super::{Manager, MemberContext, autolock};
use crate::worker::Worker;

/// The state of a manager, as this manager sees it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[cfg_attr(
    not(feature = "unstable"),
    expect(unreachable_pub, reason = "`unstable` exports it")
)]
pub struct ManagerHealth {
    /// Whether it is the Raft leader.
    pub leader: bool,
    /// Whether it is reachable.
    pub reachable: bool,
}

/// How long to wait for a node to join or leave the Raft group before letting the request fail.
pub(crate) const ROLE_CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
/// A manager seems unreachable for a moment after its promotion and after an election.
const REACHABILITY_TIMEOUT: Duration = election_and(Duration::from_secs(1));
/// The time that a task needs beyond its grace period, to be drained and to have its exit reported.
const STOP_MARGIN: Duration = Duration::from_secs(15);
/// How long this node's routes may take to reach the cluster state. After that, the previous ones count.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

impl Manager {
    /// Commits an operation of this node's own caller, once the swarm is ready for it.
    pub(crate) async fn submit(
        &self,
        worker: &Worker,
        operation: Operation,
    ) -> Result<Reply, RequestError> {
        self.read(|state| state.check_limits(&operation))?;
        self.wait_for_temporary_states(worker, &operation).await?;

        let unlock_key = autolock::unlock_key(self);
        let reply = self
            .propose(operation)
            .await
            .map_err(|error| permanent_if_stopped(self, error))?;
        autolock::wait_until_saved(self, unlock_key).await;
        Ok(reply)
    }

    /// Waits until this manager has applied everything that was confirmed before the call.
    pub(crate) async fn catch_up(&self) -> Result<(), RequestError> {
        self.read_barrier()
            .await
            .map_err(|error| permanent_if_stopped(self, error))
    }

    /// Returns the health of each manager.
    pub(crate) fn managers(&self, worker: &Worker) -> BTreeMap<NodeId, ManagerHealth> {
        let gossip = worker.gossip();
        let members = gossip.map(|gossip| gossip.members()).unwrap_or_default();
        let up: BTreeSet<&str> = members
            .iter()
            .filter(|member| member.state.is_up())
            .map(|member| member.name.as_str())
            .collect();
        let status = self.status();
        let is_leader = status.leader == Some(status.id);

        let mut managers = BTreeMap::new();
        for (id, context) in &status.members {
            let Some(context) = MemberContext::from_bytes(context) else {
                continue;
            };
            let leader = status.leader == Some(*id);

            // Raft tracks reachability only on the leader, so followers fall back on gossip.
            let reachable = if leader || *id == status.id {
                true
            } else if is_leader {
                status.reachable.get(id) == Some(&true)
            } else {
                up.contains(context.node.as_str())
            };
            managers.insert(context.node, ManagerHealth { leader, reachable });
        }
        managers
    }

    /// Waits for any role change, route or stopping task that `operation` depends on, and rejects a
    /// demotion that would break the quorum.
    async fn wait_for_temporary_states(
        &self,
        worker: &Worker,
        operation: &Operation,
    ) -> Result<(), RequestError> {
        self.wait_for_state(ROLE_CHANGE_TIMEOUT, |state| {
            !state.awaits_role_change(operation)
        })
        .await;

        // Routes are polled, but the caller may have just created or removed a bridge on this host.
        if matches!(
            operation,
            Operation::CreateNetwork { .. } | Operation::GrowNetwork { .. }
        ) && let Some(routes) = worker.report_routes().await
        {
            self.wait_for_state(REPORT_TIMEOUT, |state| {
                state.host_networks(self.node).cloned().unwrap_or_default() == routes
            })
            .await;
        }

        // A stack's networks are removed right after its services, whose tasks still need them.
        if let Operation::RemoveNetwork { id } = operation
            && let Some(grace) = self.read(|state| state.grace_period_in(*id))
        {
            self.wait_for_state(grace.saturating_add(STOP_MARGIN), |state| {
                state.grace_period_in(*id).is_none()
            })
            .await;
        }

        if let Some(node) = self.read(|state| demoted_node(state, operation))
            && timeout(
                REACHABILITY_TIMEOUT,
                self.wait_for_quorum_without(worker, node),
            )
            .await
            .is_err()
        {
            let text = "can't remove member from the raft: this would result in a loss of quorum";
            return Err(RequestError::rpc(
                RequestErrorKind::FailedPrecondition,
                text,
            ));
        }
        Ok(())
    }

    /// Gives up silently after `limit`, because the operation itself then fails with the best message.
    async fn wait_for_state(&self, limit: Duration, condition: impl Fn(&State) -> bool) {
        let _ = timeout(limit, self.wait_while(|| !self.read(&condition))).await;
    }

    async fn wait_for_quorum_without(&self, worker: &Worker, node: NodeId) {
        let mut status = self.watch_raft();
        loop {
            let members_changed = worker.members_changed();
            if has_quorum_without(&self.voting_managers(worker), node) {
                return;
            }

            tokio::select! {
                () = status.changed() => {}
                () = members_changed => {}
            }
        }
    }

    /// Returns the managers that count towards the quorum, which excludes any that are still joining.
    fn voting_managers(&self, worker: &Worker) -> BTreeMap<NodeId, ManagerHealth> {
        let status = self.status();
        let voters: Vec<NodeId> = status
            .voters
            .iter()
            .filter_map(|id| MemberContext::from_bytes(status.members.get(id)?))
            .map(|member| member.node)
            .collect();

        let mut managers = self.managers(worker);
        managers.retain(|node, _| voters.contains(node));
        managers
    }
}

/// Whether the other managers have a quorum without this node.
fn has_quorum_without(managers: &BTreeMap<NodeId, ManagerHealth>, id: NodeId) -> bool {
    // Demoting the last manager is rejected by `State::apply`, with a more specific error.
    if !managers.contains_key(&id) || managers.len() == 1 {
        return true;
    }

    let others = managers.len() - 1;
    let reachable = managers
        .iter()
        .filter(|(other, health)| **other != id && health.reachable)
        .count();
    reachable > others / 2
}

fn demoted_node(state: &State, operation: &Operation) -> Option<NodeId> {
    let Operation::UpdateNode { id, spec, .. } = operation else {
        return None;
    };
    let is_manager = state.node(*id)?.spec.role == NodeRole::Manager;
    (is_manager && spec.role == NodeRole::Worker).then_some(*id)
}

/// Makes the error non-retryable if our manager has stopped. Peers can try another manager, but local callers
/// cannot.
fn permanent_if_stopped(manager: &Manager, mut error: RequestError) -> RequestError {
    if error.kind == RequestErrorKind::Unavailable && manager.failure().is_some() {
        error.kind = RequestErrorKind::NodeFailed;
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manager_is_needed_if_the_others_have_no_quorum_without_it() {
        for (reachable, first_can_leave) in [
            ("1", true),
            ("11", true),
            ("10", false),
            ("111", true),
            ("110", false),
            ("011", true),
            ("11100", false),
            ("01110", true),
        ] {
            let managers = reachable.bytes().zip(0..).map(|(digit, number)| {
                (
                    NodeId::from_random([number; 16]),
                    ManagerHealth {
                        leader: false,
                        reachable: digit == b'1',
                    },
                )
            });

            let result = has_quorum_without(&managers.collect(), NodeId::from_random([0; 16]));
            assert_eq!(result, first_can_leave, "{reachable}");
        }

        assert!(
            has_quorum_without(&BTreeMap::new(), NodeId::from_random([0; 16])),
            "a worker"
        );
    }
}
