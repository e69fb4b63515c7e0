//! Owns the table of attachments, and the handles through which it is made real.

use std::sync::Arc;

use swarm_io::{Publisher, Spawner, Subscriber};
use swarm_state::{Assignment, AttachRequest, RequestError, worker::GrantChange};

use super::{
    AttachmentStatus,
    entry::{Entry, EntryState},
    order::{CallOrder, Turn},
    records::{Record, Records},
    table::Table,
};
use crate::{
    clock,
    errors::host_problem,
    worker::{
        cluster::ClusterWatch,
        leader_requests::LeaderRequests,
        network::{LocalWorkload, NodeNetwork},
    },
};

/// The attachments of this node.
pub(crate) struct Attachments {
    pub(super) cluster: ClusterWatch,
    pub(super) network: Arc<NodeNetwork>,
    pub(super) leader: LeaderRequests,
    /// Runs the supervisor of each attachment.
    pub(super) spawner: Spawner,
    pub(super) records: Records,
    table: Publisher<Arc<Table>>,
    /// Lets the calls and the sweep take turns in changing an owner's attachments.
    turns: CallOrder,
}

impl Attachments {
    pub(in crate::worker) fn new(
        cluster: ClusterWatch,
        network: Arc<NodeNetwork>,
        leader: LeaderRequests,
        spawner: Spawner,
    ) -> Self {
        Self {
            records: Records::new(&network.config.node.data_dir),
            cluster,
            network,
            leader,
            spawner,
            table: Publisher::default(),
            turns: CallOrder::default(),
        }
    }

    /// Returns a snapshot. Don't keep it for long, because it keeps the namespaces of removed attachments alive.
    pub(super) fn table(&self) -> Arc<Table> {
        self.table.get()
    }

    pub(super) fn subscribe(&self) -> Subscriber<Arc<Table>> {
        self.table.subscribe()
    }

    /// Waits for the next change to the table. The baseline is taken at the call, not at the first poll.
    pub(crate) fn changed(&self) -> impl Future<Output = ()> + use<> {
        let mut tables = self.subscribe();
        async move { tables.changed().await }
    }

    pub(super) fn state(&self, entry: &Entry) -> Arc<EntryState> {
        self.table().state(entry)
    }

    pub(super) fn status(&self, entry: &Entry) -> Option<AttachmentStatus> {
        self.state(entry).status.clone()
    }

    pub(super) fn workload(&self, entry: &Entry) -> LocalWorkload {
        entry.workload(&self.state(entry))
    }

    /// The requests of the attachments that have been connected.
    pub(in crate::worker) fn running(&self) -> Vec<AttachRequest> {
        self.table()
            .iter()
            .map(|(entry, state)| entry.request(state))
            .filter(|request| request.is_running)
            .collect()
    }

    /// Returns the first state of the entry for which `condition` holds.
    pub(super) async fn wait_until(
        &self,
        entry: &Entry,
        condition: impl Fn(&Arc<EntryState>) -> bool,
    ) -> Arc<EntryState> {
        let table = self
            .table
            .wait_until(|table| condition(&table.state(entry)))
            .await;
        table.state(entry)
    }

    /// Publishes the result of a transition.
    pub(super) fn apply<R>(&self, transition: impl FnOnce(&mut Table) -> R) -> R {
        self.table.update(|table| transition(Arc::make_mut(table)))
    }

    /// Applies [`Table::plan`]. Its caller runs after each change of the table, so it must not always cause one.
    pub(super) fn plan(&self, assignment: &Assignment) -> Vec<GrantChange> {
        let mut changes = Vec::new();
        self.table.update_if(|table| {
            let before = Arc::clone(table);
            changes = Arc::make_mut(table).plan(clock::instant(), assignment);
            table.grants() != before.grants()
        });
        changes
    }

    /// Returns the assignment, unless this host may be a clone and the grants in it are not ours to use.
    pub(super) fn own_assignment(&self) -> Option<Arc<Assignment>> {
        let assignment = self.cluster.assignment();
        assignment.filter(|assignment| self.network.config.owns(assignment))
    }

    /// Blocks other operations for the same owner until the result is dropped.
    pub(super) async fn lock_owner(&self, owner: &str) -> Turn {
        let turn = self.turns.enqueue(owner);
        turn.wait().await;
        turn
    }

    /// Persists the status for the next daemon, then makes it current.
    pub(super) async fn set_status(
        &self,
        entry: &Entry,
        status: AttachmentStatus,
    ) -> Result<(), RequestError> {
        self.save(entry, &status).await?;
        self.apply(|table| table.set_status(entry, status));
        Ok(())
    }

    pub(super) async fn save(
        &self,
        entry: &Entry,
        status: &AttachmentStatus,
    ) -> Result<(), RequestError> {
        let record = Record {
            status: status.clone(),
            device: entry.device.identity().clone(),
        };

        if let Err(error) = self.records.save(record).await {
            let text = format!("cannot save the attachment in the data directory: {error}");
            return Err(host_problem(text).with_source(error));
        }
        Ok(())
    }
}
