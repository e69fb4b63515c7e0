//! Shows which services are open, audited or enforced, and which nodes have not applied their policies.
//!
//! Nothing is stored. A policy counts as applied on a node only if the node has just confirmed it.

mod applied;

use std::collections::{BTreeMap, BTreeSet};

use overlay_dataplane::AccessPolicy;
use serde::{Deserialize, Serialize};
use swarm_state::{
    NodeId, ServiceId, State,
    object::{Node, Service, TaskState},
    spec::{Labels, PolicyMode, set_access},
};

pub use self::applied::AppliedPolicies;
use self::applied::digest;

/// The policies of a swarm, from `RawNode::policies`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct PolicyStatus {
    /// All services, ordered by name.
    pub services: Vec<ServiceStatus>,
    /// All nodes, ordered by name.
    pub nodes: Vec<NodeStatus>,
}

/// The policy of one service.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct ServiceStatus {
    /// The name of the service.
    pub name: String,
    /// The stack that it belongs to.
    pub stack: Option<String>,
    /// A summary of the lists below.
    pub mode: Protection,
    /// The lists that are enforced, with the full names of their clients.
    pub enforced: Labels,
    /// The lists whose violations are only counted.
    pub audited: Labels,
    /// The closed network that gives it an empty `allow-from`, if it has no such label.
    pub closed_by: Option<String>,
    /// The names of the nodes that have a part in this policy, but have not confirmed it.
    pub pending_nodes: Vec<String>,
}

/// How far a service is protected.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Protection {
    /// It has no policy.
    Open,
    /// It has a policy, but nothing is denied.
    Audited,
    /// At least one list is enforced.
    Enforced,
    /// Another network of one of its members bypasses `allow-to` and `publish-from`.
    Bypassed,
}

/// Whether one node has applied the current policies.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The node's id.
    pub id: NodeId,
    /// Its host name.
    pub name: String,
    /// What its answer shows.
    pub state: Progress,
    /// What is wrong and what to do about it, unless the policies are applied.
    pub reason: Option<String>,
}

/// What is known about the policies on a node.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Progress {
    /// Its kernel has all the current policies.
    Applied,
    /// It has not received a change yet.
    Behind,
    /// Its data plane has failed, or cannot enforce a policy.
    Failed,
    /// It has not answered.
    Unreachable,
}

impl PolicyStatus {
    /// Compares the nodes' answers with the managers' state.
    pub fn new(state: &State, answers: &BTreeMap<NodeId, AppliedPolicies>) -> Self {
        let mut nodes: Vec<NodeStatus> = state
            .nodes()
            .values()
            .map(|node| NodeStatus::new(node, answers.get(&node.id)))
            .collect();
        nodes.sort_by(|a, b| a.name.cmp(&b.name));

        let mut services = Vec::new();
        for service in state.services().values() {
            let policy = state.access_of(service);
            let expected = (service.id, digest(&policy));
            let enforcing = enforcing_nodes(state, service);

            let mut status = ServiceStatus::new(state, service, &policy);
            for node in &mut nodes {
                let answer = answers.get(&node.id);
                let is_needed = enforcing.contains(&node.id);
                if is_needed && answer.is_some_and(|answer| answer.is_bypassed(service.id)) {
                    status.set_bypassed_on(node);
                } else if is_pending(answer, expected, is_needed) {
                    status.pending_nodes.push(node.name.clone());
                    node.set_behind();
                }
            }
            services.push(status);
        }
        services.sort_by(|a, b| a.name.cmp(&b.name));

        Self { services, nodes }
    }
}

impl ServiceStatus {
    fn new(state: &State, service: &Service, policy: &AccessPolicy) -> Self {
        let enforced = lists(&policy.enforced());
        let mut audited = lists(&policy.audited());
        audited.retain(|label, list| enforced.get(label) != Some(&*list));

        let mode = match (enforced.is_empty(), audited.is_empty()) {
            (true, true) => Protection::Open,
            (true, false) => Protection::Audited,
            (false, _) => Protection::Enforced,
        };
        Self {
            name: service.spec.name.clone(),
            stack: service.spec.stack().cloned(),
            mode,
            enforced,
            audited,
            closed_by: state
                .closing_network(service)
                .map(|network| network.spec.name.clone()),
            pending_nodes: Vec::new(),
        }
    }

    fn set_bypassed_on(&mut self, node: &mut NodeStatus) {
        self.mode = Protection::Bypassed;
        for lists in [&mut self.enforced, &mut self.audited] {
            lists.retain(|label, _| label == "allow-from");
        }
        self.pending_nodes.push(node.name.clone());

        node.state = Progress::Failed;
        node.reason = Some(format!(
            "a member of {} has a default route through another network, which bypasses its policy; the node's findings name it",
            self.name
        ));
    }
}

impl NodeStatus {
    fn new(node: &Node, answer: Option<&AppliedPolicies>) -> Self {
        let (state, reason) = match answer {
            Some(AppliedPolicies::Applied { .. }) => (Progress::Applied, None),
            Some(AppliedPolicies::Failed(reason)) => (
                Progress::Failed,
                Some(format!("its data plane cannot apply changes: {reason}")),
            ),
            None => (Progress::Unreachable, Some(UNREACHABLE.to_owned())),
        };

        Self {
            id: node.id,
            name: node.display_name().to_owned(),
            state,
            reason,
        }
    }

    /// Records that the node lacks a policy, unless a better explanation is known.
    fn set_behind(&mut self) {
        if self.state == Progress::Applied {
            self.state = Progress::Behind;
            self.reason = Some(BEHIND.to_owned());
        }
    }
}

/// The nodes that must have a service's policy: those with its workloads or its published ports.
fn enforcing_nodes(state: &State, service: &Service) -> BTreeSet<NodeId> {
    if service.spec.uses_host_network() {
        return BTreeSet::new();
    }
    if service.endpoint.spec.has_ingress_ports() {
        return state.nodes().keys().copied().collect();
    }

    // A task that has been replaced counts too, because it keeps running on a node that is cut off.
    let with_tasks = state
        .tasks_of(service.id)
        .filter(|task| task.status.state >= TaskState::Starting && !task.has_ended())
        .filter_map(|task| task.node_id);
    let with_members = state
        .attachments()
        .values()
        .filter(|attachment| attachment.service_id == Some(service.id))
        .map(|attachment| attachment.node_id);
    with_tasks.chain(with_members).collect()
}

/// Whether a node has another policy than `expected`, or has not shown one that it needs.
fn is_pending(
    answer: Option<&AppliedPolicies>,
    expected: (ServiceId, u64),
    is_needed: bool,
) -> bool {
    let Some(AppliedPolicies::Applied { digests, .. }) = answer else {
        return is_needed;
    };

    let (service, _) = expected;
    let has_other = digests
        .range((service, 0)..=(service, u64::MAX))
        .any(|applied| *applied != expected);
    has_other || (is_needed && !digests.contains(&expected))
}

fn lists(policy: &AccessPolicy) -> Labels {
    let mut labels = Labels::new();
    set_access(&mut labels, policy);
    labels.remove(PolicyMode::LABEL);
    labels
}

const BEHIND: &str = "it has not applied the latest change yet; if this lasts, read its log";
const UNREACHABLE: &str = "it is stopped or cut off, and keeps the last policies that it received; bring it back, or shut its host down and remove it";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_current_policy_on_all_workloads_counts_as_applied() {
        let id = ServiceId::from_random([1; 16]);
        let old = (id, digest(&AccessPolicy::closed().audit()));
        let new = (id, digest(&AccessPolicy::closed()));
        let unrelated = (ServiceId::from_random([2; 16]), old.1);

        for (digests, if_needed, otherwise) in [
            (vec![new, unrelated], false, false),
            (vec![unrelated], true, false),
            (vec![old], true, true),
            (vec![old, new], true, true),
        ] {
            let answer = AppliedPolicies::Applied {
                digests: digests.into_iter().collect(),
                bypassed: BTreeSet::new(),
            };
            assert_eq!(
                is_pending(Some(&answer), new, true),
                if_needed,
                "{answer:?}"
            );
            assert_eq!(
                is_pending(Some(&answer), new, false),
                otherwise,
                "{answer:?}"
            );
        }

        let failed = AppliedPolicies::Failed("EPERM".to_owned());
        assert!(is_pending(Some(&failed), new, true));
        assert!(is_pending(None, new, true));
    }
}
