//! The state that all handlers share.

mod notes;
pub(crate) mod records;
pub(crate) mod sockets;
pub(crate) mod workers;

use std::sync::Arc;

use axum::extract::FromRef;
use swarm_api::sha256_hex;
use swarm_io::Spawner;
use swarm_node::Node;
use swarm_state::{NodeId, Operation, Reply, ReplyValue, RequestError, State, Timestamp};

pub(crate) use self::notes::DetachNotes;
use self::sockets::ContainerSockets;
use self::workers::Workers;
use crate::api::error::ApiError;
use crate::api::events::EventLog;
use crate::clock;

/// The state that all handlers share. Clones refer to the same node.
#[derive(Clone, Debug)]
pub(crate) struct AppState {
    pub(crate) node: Node,
    pub(crate) event_log: Arc<EventLog>,
    pub(crate) detach_notes: Arc<DetachNotes>,
    /// The engine's containers that have overlay networks.
    pub(crate) containers: Arc<Workers>,
    pub(crate) sockets: Arc<ContainerSockets>,
    /// Spawns tasks that end with the server.
    pub(crate) tasks: Spawner,
    /// When this server started.
    pub(crate) started: Timestamp,
}

impl AppState {
    pub(crate) fn start(
        node: Node,
        detach_notes: DetachNotes,
        sockets: ContainerSockets,
        tasks: Spawner,
    ) -> Self {
        let event_log = EventLog::start(node.raw().changes(), &tasks);
        let health_events = Arc::clone(&event_log).follow_health(node.raw().health_changes());
        tasks.spawn("health events", health_events);

        let containers = Arc::new(Workers::new(node.data_dir()));
        Self {
            containers,
            sockets: Arc::new(sockets),
            tasks,
            node,
            event_log,
            detach_notes: Arc::new(detach_notes),
            started: clock::now(),
        }
    }

    /// Reads the swarm's state. Fails if this node is not a manager.
    pub(crate) fn read<R>(&self, query: impl FnOnce(&State) -> R) -> Result<R, ApiError> {
        Ok(self.node.raw().read(query)?)
    }

    /// Whether this node is a running manager, and so can [read](Self::read) the swarm's state.
    pub(crate) fn is_manager(&self) -> bool {
        self.read(|_| ()).is_ok()
    }

    /// Reads an object that may not exist from the swarm's state.
    pub(crate) fn find<R>(
        &self,
        query: impl FnOnce(&State) -> Result<R, RequestError>,
    ) -> Result<R, ApiError> {
        Ok(self.node.raw().read(query)??)
    }

    /// Changes the swarm's state.
    pub(crate) async fn propose(&self, operation: Operation) -> Result<Reply, ApiError> {
        Ok(self.node.raw().propose(operation).await?)
    }

    /// Returns this node's ID, or `None` outside a swarm.
    pub(crate) fn own_node_id(&self) -> Option<NodeId> {
        self.node.raw().local_status().node_id
    }

    /// Derives a stable ID for a node-local object from its name and the data directory.
    pub(crate) fn local_id(&self, name: &str) -> String {
        let data_dir = self.node.data_dir().as_os_str();
        sha256_hex(&[data_dir.as_encoded_bytes(), name.as_bytes()])
    }
}

/// The warning in a reply, such as that a subnet was corrected.
pub(crate) fn warning(reply: Reply) -> Option<String> {
    match reply.value {
        ReplyValue::Warning(text) if !text.is_empty() => Some(text),
        ReplyValue::Warning(_)
        | ReplyValue::Done
        | ReplyValue::SkippedCount(_)
        | ReplyValue::Revisions(_)
        | ReplyValue::Refused(_) => None,
    }
}

impl FromRef<AppState> for Arc<EventLog> {
    fn from_ref(app: &AppState) -> Self {
        Self::clone(&app.event_log)
    }
}
