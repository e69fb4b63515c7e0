//! Makes the calls for one owner take effect in the order in which they were made.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use swarm_io::{Lock, Publisher, Subscriber};

/// A queue of calls for each owner.
#[derive(Debug, Default)]
pub(crate) struct CallOrder(Arc<Shared>);

/// A place in the queue of an owner. Dropping it lets the next call begin.
#[derive(Debug)]
pub(crate) struct Turn {
    shared: Arc<Shared>,
    owner: String,
    ticket: u64,
}

#[derive(Debug, Default)]
struct Shared {
    /// The tickets of the calls that are running or waiting, by owner. No queue is empty.
    queues: Lock<BTreeMap<String, BTreeSet<u64>>>,
    call_ended: Publisher<()>,
}

impl CallOrder {
    /// Joins the back of the owner's queue. Do this before spawning a task for the call, because tasks start in any
    /// order.
    pub(crate) fn enqueue(&self, owner: &str) -> Turn {
        let mut queues = self.0.queues.lock();
        let queue = queues.entry(owner.to_owned()).or_default();
        let ticket = queue.last().map_or(0, |last| last + 1);
        queue.insert(ticket);

        Turn {
            shared: Arc::clone(&self.0),
            owner: owner.to_owned(),
            ticket,
        }
    }

    /// Whether a call for the owner is running or waiting.
    pub(crate) fn has_calls(&self, owner: &str) -> bool {
        self.0.queues.lock().contains_key(owner)
    }

    /// Changes whenever a call ends.
    pub(crate) fn subscribe(&self) -> Subscriber<()> {
        self.0.call_ended.subscribe()
    }
}

impl Turn {
    /// Waits until all earlier calls for the owner have finished.
    pub(crate) async fn wait(&self) {
        self.shared
            .call_ended
            .wait_until(|()| self.is_first())
            .await;
    }

    fn is_first(&self) -> bool {
        let queues = self.shared.queues.lock();
        queues.get(&self.owner).and_then(BTreeSet::first) == Some(&self.ticket)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut queues = self.shared.queues.lock();
        let queue = queues.get_mut(&self.owner).expect("it has this ticket");
        queue.remove(&self.ticket);
        if queue.is_empty() {
            queues.remove(&self.owner);
        }

        drop(queues);
        self.shared.call_ended.notify();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_call_waits_for_all_earlier_calls_of_its_owner_and_for_no_others() {
        let order = CallOrder::default();
        let [first, second, third] = ["a"; 3].map(|owner| order.enqueue(owner));
        assert!(order.enqueue("b").wait().now_or_never().is_some());

        drop(second);
        assert!(third.wait().now_or_never().is_none());

        drop(first);
        assert!(third.wait().now_or_never().is_some());

        drop(third);
        assert!(!order.has_calls("a"));
    }
}
