//! Sends the changes of the catalog to a node whose program has subscribed to events.

use std::{sync::Arc, time::Duration};

use swarm_io::{Subscriber, tick};
use swarm_state::{ListChanges, NodeId, worker::batch_interval};
use tokio::sync::mpsc;

use super::{catalog_cache::Catalog, raft_member::ManagerCore};
use crate::rpc::session::{CatalogUpdate, LeaderMessage};

/// Serves the latest of a node's `requests`. Ends when the session is about to end.
pub(super) async fn serve(
    manager: &ManagerCore,
    node: NodeId,
    mut requests: Subscriber<Option<u64>>,
    messages: mpsc::Sender<LeaderMessage>,
) -> Option<!> {
    let mut log = manager.watch_raft();
    let mut sent: Option<Arc<Catalog>> = None;
    let mut answered = None;

    loop {
        tokio::select! {
            () = requests.changed() => {},
            changed = log.try_changed(), if sent.is_some() => changed.ok()?,
        }

        // All sessions wake up at the same tick, so that they can share one catalog.
        let nodes = manager.read(|state| state.nodes().len());
        tick(batch_interval(nodes).max(MIN_INTERVAL)).await;

        let Some(subscription) = requests.latest() else {
            sent = None;
            continue;
        };
        let is_new = answered.replace(subscription) != Some(subscription);

        // A removed node must not see what changes before its session ends.
        let catalog = manager.read(|state| state.node(node).map(|_| manager.catalog.of(state)))?;
        let changes = match &sent {
            Some(sent) if sent.version == catalog.version => ListChanges::default(),
            Some(sent) => ListChanges::between(&sent.items, &catalog.items),
            None => ListChanges::between(&[], &catalog.items),
        };
        let is_complete = sent.replace(catalog).is_none();

        if is_new || is_complete || !changes.is_empty() {
            let update = CatalogUpdate {
                subscription,
                is_complete,
                changes,
            };
            messages.send(LeaderMessage::Catalog(update)).await.ok()?;
        }
    }
}

const MIN_INTERVAL: Duration = Duration::from_millis(100);
