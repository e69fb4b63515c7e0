//! This node's copy of the catalog, which the leader keeps up to date while there are subscribers.
//!
//! The assignment only describes the node's own networks. The catalog has all those that accept attachments,
//! with their services and workloads.

use std::sync::Arc;

use swarm_io::{Publisher, Subscriber};
use tokio::sync::mpsc;

use crate::{
    model::CatalogItem,
    rpc::session::{CatalogUpdate, WorkerMessage},
};

#[derive(Default)]
pub(crate) struct CatalogCopy {
    /// Each subscription has a subscriber.
    content: Publisher<Content>,
    /// The number of the latest subscription.
    subscriptions: Publisher<u64>,
}

/// Keeps the updates coming until it is dropped.
pub(crate) struct CatalogSubscription {
    content: Subscriber<Content>,
    number: u64,
}

#[derive(Clone, Default)]
struct Content {
    items: Arc<Vec<CatalogItem>>,
    /// The latest subscription that the leader has answered.
    answered: u64,
}

impl CatalogCopy {
    pub(crate) fn subscribe(&self) -> CatalogSubscription {
        let content = self.content.subscribe();
        let number = self.subscriptions.update(|number| {
            *number += 1;
            *number
        });
        CatalogSubscription { content, number }
    }

    /// Tells the leader of one session when there is a new subscriber, and when the last one has gone.
    pub(super) async fn follow(self: Arc<Self>, messages: mpsc::Sender<WorkerMessage>) {
        let mut subscriptions = self.subscriptions.subscribe();
        let mut sent = None;

        loop {
            let latest = subscriptions.latest();
            let subscription = self.content.has_subscribers().then_some(latest);
            if subscription != sent {
                let request = WorkerMessage::FollowCatalog { subscription };
                let _ = messages.send(request).await; // the next session asks again
                sent = subscription;
            }

            tokio::select! {
                () = subscriptions.changed() => {}
                () = self.content.unsubscribed(), if sent.is_some() => {}
            }
        }
    }

    pub(super) fn update(&self, update: CatalogUpdate) {
        self.content.update(|content| {
            if update.is_complete {
                content.items = Arc::default();
            }
            update.changes.apply(Arc::make_mut(&mut content.items));
            content.answered = update.subscription;
        });
    }
}

impl CatalogSubscription {
    /// Returns `None` as long as the copy may be older than this subscription.
    pub(crate) fn items(&mut self) -> Option<Arc<Vec<CatalogItem>>> {
        let content = self.content.latest();
        (content.answered >= self.number).then_some(content.items)
    }

    /// Waits for an update after the last call of [`items`](Self::items).
    pub(crate) fn changed(&self) -> impl Future<Output = ()> + use<> {
        let mut content = self.content.clone();
        async move {
            let _ = content.try_changed().await; // the end of the worker is a change too
        }
    }
}
