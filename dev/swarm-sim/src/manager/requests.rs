//! Requests of users and of nodes that join.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use overlay_raft::{Input, MemberChange, MemberId};
use serde_json::json;
use swarm_state::spec::{Availability, Nanos, NodeRole, NodeSpec, UpdateConfig, UpdateOrder};
use swarm_state::store::{Batch, Sequence};
use swarm_state::{NodeId, Operation, Reply, RequestError, State};

use super::{Manager, ManagerOutput, Purpose, Time};
use crate::request_id::{ReadId, RequestId};
use crate::{Mutation, NodeIndex};

/// Why a request has failed.
#[derive(Debug)]
pub(crate) enum RequestFailure {
    /// This manager does not lead, or lost the leadership. The request can be repeated.
    Unavailable,
    Rejected(RequestError),
}

/// A request of a user.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "only a few exist at a time")]
pub(crate) enum Request {
    Operation(Operation),
    /// Adds a node to the Raft group. It replaces the member that the node was before.
    AddManager {
        node: NodeIndex,
        member: MemberId,
    },
    SetRole {
        node: NodeIndex,
        role: NodeRole,
    },
    Scale {
        service: String,
        replicas: u64,
    },
    /// Replaces all tasks of a service, two at a time.
    Update {
        service: String,
        order: UpdateOrder,
    },
    SetAvailability {
        node: NodeIndex,
        availability: Availability,
    },
    RemoveService {
        service: String,
    },
}

impl Manager {
    /// Handles a request; [`ManagerOutput::Reply`] contains the result.
    pub(crate) fn handle_request(&mut self, time: Time, id: RequestId, request: Request) {
        if let Request::AddManager { node, member } = request {
            return self.add_member(time.now, id, node, member);
        }
        let Some(operation) = resolve(&self.state, request) else {
            return self
                .out
                .push_back(ManagerOutput::Reply(id, Ok(Reply::default())));
        };

        let is_write = matches!(operation, Operation::CreateConfig { .. });
        self.propose(time, operation, Purpose::User(id));
        if is_write && self.mutation == Some(Mutation::ConfirmsBeforeCommit) {
            self.out
                .push_back(ManagerOutput::Reply(id, Ok(Reply::default())));
        }
    }

    /// Handles a read; [`ManagerOutput::Read`] means that the state contains everything that was
    /// confirmed before.
    pub(crate) fn read(&mut self, now: Instant, id: ReadId) {
        if self.mutation == Some(Mutation::StaleReads) {
            return self.out.push_back(ManagerOutput::Read(id));
        }
        let id = self.proposal(Purpose::Read(id));
        let _ = self.raft.handle_input(now, Input::Read { id });
    }

    /// Proposes a command without an effect, through the leader.
    pub(crate) fn send_probe(&mut self, time: Time) {
        self.awaits_probe = true;
        self.forward(time, Operation::Tick {}, Purpose::Probe);
    }

    pub(crate) fn write_store(&mut self, time: Time, id: RequestId, mut batch: Batch) {
        if self.mutation == Some(Mutation::ConditionsCheckedEarly) {
            let store = self.state.store();
            batch.conditions.retain(|condition| {
                store.get(&condition.key).map(|entry| entry.revision) != condition.revision
            });
        }

        // Unlike a real node, this does not wait for the previous write, so writes can overtake each other.
        let write = Operation::WriteStore {
            node: self.me.node_id(),
            sequence: Sequence {
                run: 0,
                number: id.0,
            },
            batches: vec![batch],
        };
        self.forward(time, write, Purpose::User(id));
    }

    fn forward(&mut self, time: Time, operation: Operation, purpose: Purpose) {
        let id = self.proposal(purpose);
        let entry = operation.at(time.at).to_entry();
        let command = entry.unwrap_or_default().into();
        let _ = self
            .raft
            .handle_input(time.now, Input::Forward { id, command });
    }

    pub(crate) const fn awaits_probe(&self) -> bool {
        self.awaits_probe
    }

    /// Completes the reads whose entries are applied.
    pub(super) fn complete_reads(&mut self) {
        let applied = self.raft.applied();
        while let Some(&(index, id)) = self.reads.first()
            && index <= applied
        {
            self.reads.pop_first();
            self.out.push_back(ManagerOutput::Read(id));
        }
    }

    pub(crate) fn transfer(&mut self, now: Instant, to: NodeIndex) {
        if let Some(to) = self.members_of(to).first().copied() {
            let _ = self
                .raft
                .handle_input(now, Input::TransferLeadership { to });
        }
    }

    /// The daemon of a node has ended.
    pub(crate) fn report_ended(&mut self, now: Instant, node: NodeIndex) {
        for member in self.members_of(node) {
            let _ = self.raft.handle_input(now, Input::Ended { member });
        }
    }

    /// Another voter that can take over the leadership.
    pub(crate) fn successor(&self) -> Option<NodeIndex> {
        let status = self.raft.status();
        let successor = status
            .voters
            .iter()
            .filter(|voter| **voter != status.id)
            .find(|voter| status.reachable.get(voter).copied().unwrap_or_default())?;
        NodeIndex::of_member(*successor)
    }

    /// Transfers the leadership, at most once per second. Returns whether it tried.
    pub(crate) fn hand_over(&mut self, now: Instant, to: NodeIndex) -> bool {
        let is_due = self
            .last_transfer
            .is_none_or(|last| now >= last + TRANSFER_INTERVAL);
        if is_due {
            self.last_transfer = Some(now);
            self.transfer(now, to);
        }
        is_due
    }

    /// Removes a node from the Raft group, then its manager from the state.
    pub(super) fn remove_member(&mut self, time: Time, node: NodeId) {
        let member = self
            .raft
            .status()
            .members
            .into_keys()
            .find(|id| NodeIndex::of_member(*id).is_some_and(|index| index.node_id() == node));

        match member {
            Some(member) => self.change_members(
                time.now,
                MemberChange::Remove { id: member },
                Purpose::Remove(node),
            ),
            None => self.propose(
                time,
                Operation::UnsetManager { node },
                Purpose::UnsetManager,
            ),
        }
    }

    pub(super) fn change_members(&mut self, now: Instant, change: MemberChange, purpose: Purpose) {
        let id = self.proposal(purpose);
        let _ = self
            .raft
            .handle_input(now, Input::ChangeMembers { id, change });
    }

    fn add_member(&mut self, now: Instant, id: RequestId, node: NodeIndex, member: MemberId) {
        let is_wanted = self
            .state
            .node(node.node_id())
            .is_some_and(|node| node.spec.role == NodeRole::Manager);
        let members = self.members_of(node);
        if !is_wanted || members.contains(&member) {
            return self
                .out
                .push_back(ManagerOutput::Reply(id, Ok(Reply::default())));
        }

        let change = match members.first() {
            Some(former) => MemberChange::Remove { id: *former },
            None => MemberChange::Add {
                id: member,
                context: node.manager_addr().into_bytes(),
            },
        };
        let purpose = if members.is_empty() {
            Purpose::User(id)
        } else {
            Purpose::ReplaceMember(id)
        };
        self.change_members(now, change, purpose);
    }

    /// The nodes in the Raft group, with and without a vote.
    pub(crate) fn raft_members(&self) -> BTreeSet<NodeId> {
        let members = self.raft.status().members.into_keys();
        let nodes = members.filter_map(NodeIndex::of_member);
        nodes.map(NodeIndex::node_id).collect()
    }

    fn members_of(&self, node: NodeIndex) -> Vec<MemberId> {
        let members = self.raft.status().members.into_keys();
        members
            .filter(|id| NodeIndex::of_member(*id) == Some(node))
            .collect()
    }
}

/// The operation for a request in this state; `None` if there is nothing to do.
fn resolve(state: &State, request: Request) -> Option<Operation> {
    match request {
        Request::Operation(operation) => Some(operation),
        Request::Scale { service, replicas } => {
            let service = state.find_service(&service).ok()?;
            let mut spec = serde_json::to_value(&service.spec).ok()?;
            *spec.pointer_mut("/Mode/Replicated/Replicas")? = json!(replicas);
            let spec = Box::new(serde_json::from_value(spec).ok()?);

            Some(Operation::UpdateService {
                id: service.id,
                version: service.meta.version,
                spec,
                rollback: false,
            })
        }
        Request::Update { service, order } => {
            let service = state.find_service(&service).ok()?;
            let mut spec = Box::new(service.spec.clone());
            spec.task_template.force_update += 1;
            spec.update_config = Some(UpdateConfig {
                parallelism: 2,
                order: Some(order),
                monitor: Some(Nanos::from_secs(1)),
                ..UpdateConfig::docker_default()
            });

            Some(Operation::UpdateService {
                id: service.id,
                version: service.meta.version,
                spec,
                rollback: false,
            })
        }
        Request::SetAvailability { node, availability } => {
            let node = state.node(node.node_id())?;
            let spec = NodeSpec {
                availability,
                ..node.spec.clone()
            };

            Some(Operation::UpdateNode {
                id: node.id,
                version: node.meta.version,
                spec,
            })
        }
        Request::RemoveService { service } => Some(Operation::RemoveService {
            id: state.find_service(&service).ok()?.id,
        }),
        Request::SetRole { node, role } => {
            let node = state
                .node(node.node_id())
                .filter(|node| node.spec.role != role)?;
            let spec = NodeSpec {
                role,
                ..node.spec.clone()
            };

            Some(Operation::UpdateNode {
                id: node.id,
                version: node.meta.version,
                spec,
            })
        }
        Request::AddManager { .. } => None,
    }
}

/// Pause between two attempts of a demoted leader to transfer its leadership.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(1);
