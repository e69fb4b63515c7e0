//! Requests of users. They are sent one after another; each is repeated until a leader has answered
//! it.

use std::time::{Duration, Instant};

use overlay_raft::MemberId;
use serde_json::json;
use swarm_state::object::Cluster;
use swarm_state::spec::{NodeRole, UpdateOrder};
use swarm_state::{
    ClusterId, NetworkId, NewNode, Operation, Reply, RequestError, RequestErrorKind, ServiceId,
};

use super::{RequestId, World};
use crate::NodeIndex;
use crate::manager::{Request, RequestFailure};
use rand::RngExt;

impl World {
    /// Sends an operation after all earlier requests.
    pub fn request(&mut self, operation: Operation) -> RequestId {
        self.queue_request(Request::Operation(operation))
    }

    /// The result of a request; `None` while it is pending.
    pub fn result(&self, id: RequestId) -> Option<&Result<Reply, RequestError>> {
        self.results.get(&id)
    }

    /// Creates an overlay network.
    pub fn create_network(&mut self, name: &str) -> NetworkId {
        let id = NetworkId::from_random(self.rng.random());
        let spec = json!({"Name": name, "Driver": "overlay"});
        let spec = serde_json::from_value(spec).unwrap_or_default();
        self.note(format!("a user creates network {name}"));
        self.request(Operation::CreateNetwork {
            id,
            spec: Box::new(spec),
        });
        id
    }

    /// Creates a replicated service in these networks.
    pub fn create_service(
        &mut self,
        name: &str,
        replicas: u64,
        networks: &[NetworkId],
    ) -> ServiceId {
        let id = ServiceId::from_random(self.rng.random());
        let targets: Vec<_> = networks
            .iter()
            .map(|id| json!({"Target": id.as_str()}))
            .collect();
        let spec = json!({
            "Name": name,
            "TaskTemplate": {
                "ContainerSpec": {"Image": "hello"},
                "Networks": targets,
                "RestartPolicy": {"Condition": "any", "Delay": 500_000_000},
            },
            "Mode": {"Replicated": {"Replicas": replicas}},
        });
        let spec = serde_json::from_value(spec).unwrap_or_default();

        self.note(format!(
            "a user creates service {name} with {replicas} replicas"
        ));
        self.request(Operation::CreateService {
            id,
            spec: Box::new(spec),
        });
        id
    }

    /// Changes the number of replicas.
    pub fn scale(&mut self, service: &str, replicas: u64) -> RequestId {
        self.note(format!("a user scales service {service} to {replicas}"));
        self.queue_request(Request::Scale {
            service: service.to_owned(),
            replicas,
        })
    }

    /// Starts a rolling update, as `docker service update --force`.
    pub fn update_service(&mut self, service: &str, order: UpdateOrder) -> RequestId {
        self.note(format!("a user updates service {service}, {order}"));
        self.queue_request(Request::Update {
            service: service.to_owned(),
            order,
        })
    }

    /// Removes a service.
    pub fn remove_service(&mut self, service: &str) -> RequestId {
        self.note(format!("a user removes service {service}"));
        self.queue_request(Request::RemoveService {
            service: service.to_owned(),
        })
    }

    /// Asks the leader to transfer the leadership. This can fail.
    pub fn transfer_leadership(&mut self, to: NodeIndex) {
        let now = self.now;
        let Some(leader) = self.leader() else { return };
        if let Some(manager) = self.manager_mut(leader) {
            manager.transfer(now, to);
        }
        self.drain_outputs(leader);
    }

    pub(super) fn request_cluster(&mut self, first: NodeIndex) {
        let cluster = Box::new(Cluster::new(ClusterId::from_random(self.rng.random())));
        let ingress = NetworkId::from_random(self.rng.random());
        self.request(Operation::InitCluster {
            cluster,
            node: new_node(first, NodeRole::Manager),
            ingress,
        });
        self.request_manager_status(first, first.member_id(0));
    }

    pub(super) fn request_join(&mut self, node: NodeIndex, manager: bool) {
        let role = if manager {
            NodeRole::Manager
        } else {
            NodeRole::Worker
        };
        self.request(Operation::JoinNode {
            node: new_node(node, role),
        });
        if manager {
            self.request_manager(node, node.member_id(0));
        }
    }

    /// Adds a node to the Raft group.
    pub(super) fn request_manager(&mut self, node: NodeIndex, member: MemberId) {
        self.queue_request(Request::AddManager { node, member });
        self.request_manager_status(node, member);
    }

    /// The time at which the next request is sent or the pending one is repeated.
    pub(super) fn poll_request_timeout(&self) -> Option<Instant> {
        self.requests.front()?;
        match self.pending {
            Some((_, since)) => Some(since + REQUEST_TIMEOUT),
            None => Some(self.next_request_at),
        }
    }

    pub(super) fn send_next_request(&mut self) {
        if self.poll_request_timeout().is_none_or(|at| at > self.now) {
            return;
        }

        self.pending = None;
        self.next_request_at = self.now + RETRY_INTERVAL;
        let (Some(leader), Some((id, request))) = (self.leader(), self.requests.front().cloned())
        else {
            return;
        };

        self.pending = Some((self.node(leader).incarnation(), self.now));
        let time = self.time_of(leader);
        if let Some(manager) = self.manager_mut(leader) {
            manager.handle_request(time, id, request);
        }
        self.drain_outputs(leader);
    }

    pub(super) fn handle_result(
        &mut self,
        node: NodeIndex,
        id: RequestId,
        result: Result<Reply, RequestFailure>,
    ) {
        if self
            .requests
            .front()
            .is_none_or(|(waiting, _)| *waiting != id)
        {
            return; // the result of an earlier attempt
        }

        self.pending = None;
        let result = match result {
            Ok(reply) => {
                self.confirmed(node, id);
                Ok(reply)
            }
            Err(RequestFailure::Rejected(rejection))
                if rejection.kind != RequestErrorKind::OutOfSequence =>
            {
                Err(rejection)
            }
            Err(RequestFailure::Rejected(_) | RequestFailure::Unavailable) => {
                self.next_request_at = self.now + RETRY_INTERVAL;
                return;
            }
        };

        self.next_request_at = self.now;
        self.requests.pop_front();
        self.results.insert(id, result);
    }

    fn request_manager_status(&mut self, node: NodeIndex, member: MemberId) {
        let raft_id = member.get();
        self.request(Operation::SetManager {
            node: node.node_id(),
            raft_id,
            addr: node.first_manager_addr(),
        });
    }

    pub(super) fn queue_request(&mut self, request: Request) -> RequestId {
        self.last_request += 1;
        let id = RequestId(self.last_request);
        self.requests.push_back((id, request));
        id
    }
}

fn new_node(node: NodeIndex, role: NodeRole) -> NewNode {
    NewNode {
        id: node.node_id(),
        role,
        availability: Default::default(),
        hostname: node.to_string(),
        addr: Some(node.ip()),
        networks: Box::default(),
    }
}

/// Time between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// A request is repeated if the leader has not answered within this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
