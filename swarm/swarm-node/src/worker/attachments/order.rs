//! Makes the calls for one owner take effect in the order in which they were made.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicU64, Ordering},
};

use tokio::sync::watch;

/// A queue of calls for each owner. It belongs to the node, because a call outlives the worker that is
/// replaced when the node's role or address changes.
#[derive(Debug, Default)]
pub(crate) struct CallOrder {
    queues: watch::Sender<Queues>,
    next_ticket: AtomicU64,
}

/// A place in the queue of an owner. Dropping it lets the next call begin.
#[derive(Debug)]
pub(crate) struct Turn {
    queues: watch::Sender<Queues>,
    owner: String,
    ticket: u64,
}

/// The tickets of the calls that are running or waiting, by owner.
type Queues = BTreeMap<String, BTreeSet<u64>>;

impl CallOrder {
    /// Joins the back of the owner's queue. Do this before spawning a task for the call, because tasks start in any
    /// order.
    pub(crate) fn enqueue(&self, owner: &str) -> Turn {
        let mut ticket = 0;

        // Take the ticket under the lock so that tickets are queued in order. Joining the back of a queue
        // unblocks no one, so there is no need to notify.
        self.queues.send_if_modified(|queues| {
            ticket = self.next_ticket.fetch_add(1, Ordering::Relaxed);
            queues.entry(owner.to_owned()).or_default().insert(ticket);
            false
        });

        Turn {
            queues: self.queues.clone(),
            owner: owner.to_owned(),
            ticket,
        }
    }

    /// Whether a call for the owner is running or waiting.
    pub(crate) fn has_calls(&self, owner: &str) -> bool {
        self.queues.borrow().contains_key(owner)
    }
}

impl Turn {
    /// Waits until all earlier calls for the owner have finished.
    pub(crate) async fn wait(&self) {
        let mut queues = self.queues.subscribe();
        let is_first = queues.wait_for(|queues| {
            queues.get(&self.owner).and_then(BTreeSet::first) == Some(&self.ticket)
        });
        let _ = is_first.await; // cannot fail, because `self` holds a sender
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.queues.send_if_modified(|queues| {
            let Some(queue) = queues.get_mut(&self.owner) else {
                return false;
            };

            // Notify only if another call is waiting behind this one.
            queue.remove(&self.ticket);
            if queue.is_empty() {
                queues.remove(&self.owner);
                return false;
            }
            true
        });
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
        assert!(order.queues.borrow().is_empty());
    }
}
