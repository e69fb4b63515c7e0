//! Applies commands to the state. A rejected command only advances the state's clock and log index.

mod acks;
mod address;
mod attachment;
mod cluster;
mod cluster_version;
mod data_nodes;
mod engine_networks;
mod expected_ports;
mod fixed_addresses;
mod generic_resources;
mod grow;
mod ingress_keys;
mod keys;
mod limits;
mod members;
mod names;
mod network;
mod node;
mod node_claims;
mod one_shot;
mod plan;
mod policy_default;
mod ports;
mod recovery;
mod removed_services;
mod reservation;
mod routes;
mod secret;
mod service;
mod store;
mod task;

use std::fmt;

use crate::label_check::check_labels;
use crate::object::{Hold, KeyBytes, ManagerStatus, Meta};
use crate::{
    Change, Command, ObjectKind, Operation, Reply, ReplyValue, RequestError, RequestErrorKind,
    State,
};

pub(crate) use address::{
    network_key, node_key, node_owner, task_and_node_requests, task_owner, task_requests, vip_owner,
};
pub(crate) use limits::MAX_SWARM_TASKS;
pub(crate) use ports::DYNAMIC_PORTS;
pub(crate) use reservation::GrantsVersion;

impl State {
    /// Applies the entry `index` of the log.
    ///
    /// # Errors
    ///
    /// The command is not valid in the current state. No object has been changed.
    pub fn apply(&mut self, index: u64, command: &Command) -> Result<Reply, RequestError> {
        // The index and the clock advance first, because a rejected command occupies a log entry too.
        let previous_index = self.index;
        self.index = previous_index.max(index);
        self.advance_time(command.at);

        // A manager that resumes from a memory snapshot is still in its old span. If that went on, it would
        // eventually seem to include what the held node has seen.
        if let Operation::HoldNode {
            hold: Hold::MissingHistory,
            ..
        } = command.operation
        {
            self.history.begin_span(index, command.at);
        } else {
            self.history.record(index, command.at);
        }

        let needs_cluster = !matches!(
            command.operation,
            Operation::InitCluster { .. } | Operation::Tick {}
        );
        if needs_cluster && self.cluster.is_none() {
            return Err(no_swarm());
        }

        check_labels(&command.operation)?;

        let mut changes = Vec::new();
        let release_seq_before = self.ipam.release_seq();
        let grants_before = self.grants_version();
        let mut random = command.random.iter();
        let result = self.dispatch(&mut changes, command, &mut random);
        changes.append(&mut self.growths);
        let value = result?;
        debug_assert!(
            self.ipam.release_seq() >= release_seq_before,
            "an old acknowledgement would end a new quarantine"
        );

        if let Some(random) = random.next() {
            self.encrypt_ingress(&mut changes, random);
        }

        // These two depend on the allocator as a whole, so they run after every successful command.
        self.recall_where_addresses_are_scarce(&command.operation, grants_before);
        self.update_release_acks(&command.operation, release_seq_before);

        // The next plan and the next assignments examine only what this command has changed.
        let mut affected = self.services.take_affected();
        affected.append(&mut self.tasks.take_affected());
        self.recent_changes
            .record(previous_index, self.index, &affected);
        self.plan_cache.record(affected);

        Ok(Reply { value, changes })
    }

    #[expect(clippy::too_many_lines, reason = "one line for each operation")]
    fn dispatch<'c>(
        &mut self,
        changes: &mut Vec<Change>,
        command: &Command,
        random: &mut impl Iterator<Item = &'c KeyBytes>,
    ) -> Result<ReplyValue, RequestError> {
        use Operation::*;

        match &command.operation {
            InitCluster {
                cluster,
                node,
                ingress,
            } => self.init_cluster(changes, cluster, node, *ingress),
            UpdateCluster {
                version,
                spec,
                tokens,
            } => self.update_cluster(changes, *version, spec, tokens.as_ref(), random.next()),
            RotateUnlockKey {} => self.rotate_unlock_key(changes, random.next()),
            SetGossipKeys { keys } => self.set_gossip_keys(changes, keys),
            StartRootRotation { successor } => Ok(self.start_root_rotation(changes, successor)),
            FinishRootRotation {
                certificate,
                tokens,
            } => self.finish_root_rotation(changes, certificate, tokens),

            JoinNode { node } => self.join_node(changes, node),
            AbandonJoin { id } => self.abandon_join(changes, *id),
            RegisterNode {
                id,
                description,
                addr,
                data_path_addr,
            } => self.register_node(changes, *id, description, *addr, *data_path_addr),
            SetNodeStatus { nodes } => self.set_node_status(changes, nodes),
            SetNodeSuspected { node, is_suspected } => {
                Ok(self.suspect(changes, *node, *is_suspected))
            }
            UpdateNode { id, version, spec } => self.update_node(changes, *id, *version, spec),
            ReportRoutes { node, networks } => self.report_routes(*node, networks),
            AckAddresses { acks } => Ok(self.ack_addresses(acks)),
            RemoveNode { id, force } => self.remove_node(changes, *id, *force),
            RenewCertificate { node, renewal } => self.renew_certificate(*node, *renewal),
            SetManager {
                node,
                raft_id,
                addr,
            } => self.set_manager(changes, *node, *raft_id, *addr),
            UnsetManager { node } => self.unset_manager(changes, *node),
            ForceNewCluster {
                node,
                raft_id,
                addr,
                epoch,
                rehearsal,
            } => {
                let manager = ManagerStatus {
                    raft_id: *raft_id,
                    addr: *addr,
                };
                self.force_new_cluster(changes, *node, &manager, *epoch, rehearsal.as_deref())
            }
            ReadmitNode { node } => self.readmit_node(changes, node),
            HoldNode { node, hold } => self.hold_node(changes, *node, hold),

            CreateNetwork { id, spec } => self.create_network(changes, *id, spec, random.next()),
            GrowNetwork { id, subnet } => self.grow_network(changes, *id, subnet),
            SetPolicyDefault { id, default } => self.set_policy_default(changes, *id, *default),
            RemoveNetwork { id } => self.remove_network(changes, *id),
            RotateNetworkKeys { id, grace } => {
                self.rotate_keys(changes, *id, *grace, random.next())
            }

            CreateService { id, spec } => self.create_service(changes, *id, spec),
            UpdateService {
                id,
                version,
                spec,
                rollback,
            } => self.update_service(changes, *id, *version, spec, *rollback),
            RemoveService { id } => self.remove_service(changes, *id),
            UpdateTaskStatuses { node, updates } => {
                Ok(self.update_task_statuses(changes, *node, updates))
            }
            Plan { steps } => Ok(self.apply_plan(changes, steps, random)),

            UpdateAttachments {
                node,
                detach,
                attach,
            } => self.update_attachments(changes, *node, detach, attach),
            Reserve {
                node,
                dormant,
                spares,
            } => self.reserve(changes, *node, dormant, spares),
            ReportAttachments { node, reports } => Ok(self.report_attachments(*node, reports)),

            CreateSecret { id, spec } => self.create_secret(changes, *id, spec),
            UpdateSecret {
                id,
                version,
                labels,
            } => self.update_secret(changes, *id, *version, labels),
            RemoveSecret { id } => self.remove_secret(changes, *id),
            CreateConfig { id, spec } => self.create_config(changes, *id, spec),
            UpdateConfig {
                id,
                version,
                labels,
            } => self.update_config(changes, *id, *version, labels),
            RemoveConfig { id } => self.remove_config(changes, *id),

            WriteStore {
                node,
                sequence,
                batches,
            } => self.write_store(*node, *sequence, batches),
            Tick {} => Ok(self.tick()),
        }
    }
}

/// Checks that the specification has not changed since the caller read the object. Other changes,
/// such as a new status, do not conflict with an update.
fn check_version(given: u64, current: Meta) -> Result<(), RequestError> {
    if (current.spec_version..=current.version).contains(&given) {
        return Ok(());
    }

    let text = "update out of sequence";
    Err(RequestError::rpc(RequestErrorKind::OutOfSequence, text))
}

fn invalid_argument(text: impl fmt::Display) -> RequestError {
    RequestError::rpc(RequestErrorKind::InvalidArgument, text)
}

fn failed_precondition(text: impl fmt::Display) -> RequestError {
    RequestError::rpc(RequestErrorKind::FailedPrecondition, text)
}

fn not_found(kind: ObjectKind, id: impl fmt::Display) -> RequestError {
    RequestError::new(RequestErrorKind::NotFound, format!("{kind} {id} not found"))
}

fn no_swarm() -> RequestError {
    let text = "the cluster has not been created yet";
    RequestError::new(RequestErrorKind::Unavailable, text).for_docker(
        "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" \
         to connect this node to swarm and try again.",
    )
}
