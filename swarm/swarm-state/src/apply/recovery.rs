//! Begins a new epoch, and lets nodes enter it.

use overlay_ipam::Command as IpamCommand;

use super::address::network_key;
use super::node::{UNCONFIRMED, set_state};
use super::not_found;
use crate::object::{Cluster, Epoch, Hold, ManagerStatus};
use crate::spec::{Availability, NodeRole, NodeState};
use crate::{Change, NetworkId, NewNode, NodeId, ObjectKind, ReplyValue, RequestError, State};

impl State {
    pub(super) fn force_new_cluster(
        &mut self,
        changes: &mut Vec<Change>,
        id: NodeId,
        manager: &ManagerStatus,
        epoch: Epoch,
        rehearsal: Option<&Cluster>,
    ) -> Result<ReplyValue, RequestError> {
        let node = NewNode {
            id,
            role: NodeRole::Manager,
            // The tasks of a rehearsal would use the real databases, queues and mail servers.
            availability: match rehearsal {
                Some(_) => Availability::Drain,
                None => Availability::Active,
            },
            hostname: String::new(),
            addr: Some(manager.addr.ip()),
            networks: Box::default(),
        };
        self.join_node(changes, &node)?;

        self.begin_epoch(changes, epoch, manager);
        if let Some(stand_in) = rehearsal {
            self.isolate(stand_in);
        }
        if let Some(own) = self.nodes.get_mut(&id) {
            own.status.addr = node.addr;
        }

        let nodes: Vec<NodeId> = self.nodes.keys().copied().collect();
        for node in nodes {
            let (role, manager) = if node == id {
                (NodeRole::Manager, Some(manager.clone()))
            } else {
                (NodeRole::Worker, None)
            };

            // Set the desired role, too. Otherwise the lost managers would be promoted again.
            self.set_desired_role(node, role);
            self.change_role(changes, node, role, manager)?;
        }

        Ok(ReplyValue::Done)
    }

    pub(super) fn readmit_node(
        &mut self,
        changes: &mut Vec<Change>,
        node: &NewNode,
    ) -> Result<ReplyValue, RequestError> {
        self.join_node(changes, node)?;

        if node.role == NodeRole::Manager {
            self.set_desired_role(node.id, node.role);
        }
        if let Some(known) = self.nodes.get_mut(&node.id) {
            known.status.is_returning = true;
            known.status.is_unconfirmed |= known.status.state == NodeState::Unknown;
        }
        Ok(ReplyValue::Done)
    }

    pub(super) fn hold_node(
        &mut self,
        changes: &mut Vec<Change>,
        id: NodeId,
        hold: &Hold,
    ) -> Result<ReplyValue, RequestError> {
        let node = self
            .nodes
            .get_mut(&id)
            .ok_or_else(|| not_found(ObjectKind::Node, id))?;

        node.status.is_returning = true;
        node.status.hold = Some(hold.clone());
        if node.status.state != NodeState::Down {
            node.status.is_unconfirmed = true;
            changes.push(set_state(node, NodeState::Unknown, HELD, self.now));
        }
        node.meta.update(self.index, self.now, self.leader_clock);
        Ok(ReplyValue::Done)
    }

    /// The recovered state lacks the latest allocations, whose addresses returning nodes still use. They are
    /// most likely the ones that would be allocated next, so new workloads get theirs from further ahead.
    pub(super) fn skip_ahead(&mut self, network: NetworkId) {
        let network = network_key(network);
        self.apply_to_ipam(&IpamCommand::SkipAhead { network });
    }

    /// Records the managers that lose their authority, and forgets which nodes are ready.
    fn begin_epoch(&mut self, changes: &mut Vec<Change>, epoch: Epoch, manager: &ManagerStatus) {
        if let Some(cluster) = &mut self.cluster {
            let replaced = self
                .nodes
                .values()
                .filter_map(|node| node.manager.as_ref())
                .map(|manager| manager.addr);
            cluster.replaced_managers.extend(replaced);
            cluster.replaced_managers.remove(&manager.addr);
            cluster.epoch = epoch;
        }
        self.store.begin_epoch(self.now);

        let networks: Vec<NetworkId> = self.networks.keys().copied().collect();
        for network in networks {
            self.skip_ahead(network);
        }

        let date = self.date();
        for node in self.nodes.values_mut() {
            node.renewal.issued = node.renewal.generation_after_loss(date);
        }

        // What we know about the nodes may be as old as a backup, so each has to register again before it
        // counts as ready.
        for node in self.nodes.values_mut() {
            node.status.is_returning = true;
            node.status.is_drained_to_return = false;
            node.status.hold = None;
            if node.status.state == NodeState::Ready {
                node.status.is_unconfirmed = true;
                changes.push(set_state(node, NodeState::Unknown, UNCONFIRMED, self.now));
                node.meta.update(self.index, self.now, self.leader_clock);
            }
        }
    }

    fn isolate(&mut self, stand_in: &Cluster) {
        if let Some(cluster) = &mut self.cluster {
            cluster.id = stand_in.id;
            cluster.root_ca = stand_in.root_ca.clone();
            cluster.tokens = stand_in.tokens.clone();
            cluster.gossip_keys.clone_from(&stand_in.gossip_keys);
            cluster.replaced_managers.clear();
        }

        for node in self.nodes.values_mut() {
            node.status.addr = None;
            node.data_path_addr = None;
        }
    }

    fn set_desired_role(&mut self, id: NodeId, role: NodeRole) {
        if let Some(node) = self.nodes.get_mut(&id)
            && node.spec.role != role
        {
            node.spec.role = role;
            node.meta
                .update_spec(self.index, self.now, self.leader_clock);
        }
    }
}

const HELD: &str =
    "ahead of the managers' state; its workloads keep running until an operator decides";
