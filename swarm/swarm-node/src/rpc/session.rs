//! The session protocol, over which a worker reports to the leader and receives its assignment.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use swarm_diagnosis::ClusterReport;
use swarm_state::{
    Assignment, AssignmentChanges, AttachRequest, Command, HistoryPosition, ListChanges, NetworkId,
    RequestError, TaskId, TaskStatusUpdate, Timestamp,
    leader::Move,
    object::{AttachmentReport, Hold, HostNetworks},
    returning::RunningWorkloads,
    spec::NodeDescription,
    store::{Batch, Changes, Sequence},
};

use super::{
    logs::{LogBatch, LogRequest},
    questions::{Answer, Question},
};
use crate::{
    model::{AttachableObjects, CatalogItem, CatalogKey, Network, Service},
    untrusted_text::clean_task_status,
};

#[cfg(feature = "manager")]
pub(crate) const MAX_IMAGES_PER_REQUEST: usize = 100;
#[cfg(feature = "manager")]
pub(crate) const MAX_TASKS_PER_REQUEST: usize = 100;

/// The size limit for a worker's messages: 4 MiB, plus 4 KiB per node. Only a worker's report on its links to the other
/// nodes grows with the cluster, since task states are sent in batches.
#[cfg(feature = "manager")]
pub(crate) const fn worker_message_limit(nodes: usize) -> usize {
    nodes.saturating_mul(4 << 10).saturating_add(4 << 20)
}

/// The size limit for the first message of a session, which leaves room for the longest lists of routes.
#[cfg(feature = "manager")]
pub(crate) const REGISTRATION_LIMIT: usize = 256 << 10;

/// From a node that comes from another epoch or history.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct ReturnRequest {
    /// As in [`WorkerMessage::Register`].
    pub(crate) seen: Option<HistoryPosition>,
    pub(crate) running: RunningWorkloads,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ReturnReply {
    /// This manager has all that the node has seen.
    SameHistory,
    /// The node may forget what it has seen, and open a session.
    Accepted,
    Held(Hold),
}

/// From a worker to the leader.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum WorkerMessage {
    /// The first message of a session.
    Register {
        description: Box<NodeDescription>,
        addr: IpAddr,
        data_path_addr: Option<IpAddr>,
        /// The last change of `addr`.
        moved: Option<Move>,
        /// The host's own networks; `None` before they were read for the first time.
        routes: Option<HostNetworks>,
        /// The last [`LeaderMessage::Position`] of this epoch.
        seen: Option<HistoryPosition>,
    },
    /// The full list of the host's own networks, sent whenever it changes.
    Routes(HostNetworks),
    /// The node's findings as a status message, sent whenever they change. Empty once they have cleared.
    Findings(String),
    /// The node no longer uses any address that was released up to this release sequence.
    Released {
        release_seq: u64,
    },
    /// Task states: all of them at the start of a session, then those that changed.
    Statuses(Vec<TaskStatusUpdate>),
    /// Answered by [`LeaderMessage::Response`]. Only one request is outstanding at a time.
    Request(Request),
    Heartbeat,
    /// Asks for the next update of the store. Answered by [`LeaderMessage::Store`] when there is one.
    FollowStore {
        /// The revision of the worker's copy.
        known: Option<u64>,
    },
    /// Asks for a [`LeaderMessage::Catalog`] now, and for another one after each change.
    FollowCatalog {
        /// The number of the node's latest subscription. `None` ends the updates.
        subscription: Option<u64>,
    },
    /// The daemon is about to restart, and its tasks will keep running.
    Restarting,
    /// Answers [`LeaderMessage::Logs`].
    Logs(LogBatch),
    /// Answers [`LeaderMessage::Question`].
    Answer {
        request: u64,
        answer: Answer,
    },
}

impl From<LogBatch> for WorkerMessage {
    fn from(batch: LogBatch) -> Self {
        Self::Logs(batch)
    }
}

impl WorkerMessage {
    /// Splits a long list of task states, so that each message fits into one entry of the Raft log.
    pub(crate) fn into_batches(self) -> Vec<Self> {
        let Self::Statuses(mut updates) = self else {
            return vec![self];
        };
        for update in &mut updates {
            clean_task_status(&mut update.status);
        }

        let mut batches = Vec::new();
        while !updates.is_empty() {
            let len = Command::batch_len(&updates);
            batches.push(Self::Statuses(updates.drain(..len).collect()));
        }
        batches
    }
}

/// From the leader to a worker.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LeaderMessage {
    /// This manager is not the leader. Includes the leader's address, if known.
    Redirect { leader: Option<SocketAddr> },
    /// Acknowledges [`WorkerMessage::Register`].
    Registered {
        /// The cluster time, which does not go backwards when the leader changes.
        time: Timestamp,
    },
    /// The state from which the next assignment or update of the store comes, or a later one.
    Position(HistoryPosition),
    /// The complete assignment of the node.
    Assignment(Box<Assignment>),
    /// What has changed in the assignment since the last message of the session.
    AssignmentChanges(Box<AssignmentChanges>),
    /// Answers [`WorkerMessage::Request`].
    Response(Result<Response, RequestError>),
    /// Also tells a worker that follows the store that its copy is current.
    Heartbeat,
    /// Takes the place of the heartbeat while that copy is not known to be current.
    StoreBehind,
    /// The cluster state has changed since a [`Request::FindDeletedTasks`], so it is worth asking again. Sent only once.
    StateChanged,
    /// Answers [`WorkerMessage::FollowStore`].
    Store(StorePage),
    /// Answers [`WorkerMessage::FollowCatalog`].
    Catalog(CatalogUpdate),
    /// Starts, continues or stops a log stream.
    Logs(LogRequest),
    /// Answered by [`WorkerMessage::Answer`].
    Question { request: u64, question: Question },
    /// The node was removed from the swarm.
    Removed,
    /// The leader lacks history that the node has seen. The node has to send a [`ReturnRequest`].
    MissingHistory,
    /// The leader does not accept what the node says about itself.
    Rejected(RequestError),
    /// The leader cannot tell yet whether the node is still running at another address. The worker must retry.
    Undecided,
    /// The worker is a clone: the node is also running at `original`, which keeps the identity.
    Duplicate { original: IpAddr },
}

impl LeaderMessage {
    /// Whether encoding this message takes less time than handing it to another thread would.
    #[cfg(feature = "manager")]
    pub(crate) fn is_short(&self) -> bool {
        const MAX_ITEMS: usize = 64;

        if let Self::AssignmentChanges(changes) = self {
            let items = changes.attachments.changed.len()
                + changes.networks.changed.len()
                + changes.nodes.changed.len();
            return items <= MAX_ITEMS
                && changes.tasks.changed.is_empty()
                && changes.services.changed.is_empty()
                && changes.secrets.changed.is_empty()
                && changes.configs.changed.is_empty();
        }

        matches!(
            self,
            Self::Response(
                Err(_) | Ok(Response::Network(_) | Response::Refused(_) | Response::Revision(_))
            )
        )
    }
}

/// A part of one update of the store.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct StorePage {
    pub(crate) changes: Changes,
    pub(crate) is_last: bool,
}

/// What has changed in the catalog since the last update of the session.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct CatalogUpdate {
    /// The leader has read its state after it heard of this subscription.
    pub(crate) subscription: u64,
    /// Whether the changes start from an empty catalog instead.
    pub(crate) is_complete: bool,
    pub(crate) changes: ListChanges<CatalogKey, CatalogItem>,
}

/// A request from a worker to the leader.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// Looks up an attachable network by name or id.
    FindNetwork(String),
    /// Looks up an attachable service by name or id.
    FindService(String),
    /// Lists the attachable networks and services, and their workloads.
    Catalog,
    /// Asks which of up to [`MAX_IMAGES_PER_REQUEST`] images are not needed by any service.
    FindObsoleteImages(Vec<String>),
    /// Asks which of up to [`MAX_TASKS_PER_REQUEST`] tasks no longer exist.
    FindDeletedTasks(Vec<TaskId>),
    /// Reads the leader's clock.
    Time,
    /// Removes and creates attachments on the sender's node. Answered by [`Response::Refused`].
    UpdateAttachments {
        detach: Vec<TaskId>,
        attach: Vec<AttachRequest>,
    },
    /// Reserves addresses for the sender's node. Sent only if its assignment allows reservations, and
    /// answered by an empty [`Response::Refused`].
    Reserve {
        dormant: Vec<TaskId>,
        spares: Vec<(TaskId, NetworkId)>,
    },
    /// Reports host ports and readiness. Sent only if the assignment allows reservations, which implies that
    /// all managers understand it. Answered by an empty [`Response::Refused`].
    ReportAttachments(Vec<(TaskId, AttachmentReport)>),
    /// Asks to replace one of the sender's exited tasks. Answered by [`Response::Tasks`], with the new task
    /// if one was needed.
    StartAgain(TaskId),
    /// Asks for a [`Response::Revision`] that includes all acknowledged writes, and for an update up to it.
    SyncStore,
    /// Writes to the sender's outbox. Answered by [`Response::Revision`].
    WriteStore { sequence: Sequence, batch: Batch },
    /// Collects a report from every node.
    Diagnose,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Response {
    Network(Network),
    Service(Box<Service>),
    Catalog(AttachableObjects),
    /// The leader's wall-clock time and its name.
    Time {
        time: Timestamp,
        leader: String,
    },
    Revision(u64),
    Images(Vec<String>),
    Tasks(Vec<TaskId>),
    Diagnosis(ClusterReport),
    /// The attachments that were not created. The others follow in the assignment.
    Refused(Vec<(TaskId, RequestError)>),
}
