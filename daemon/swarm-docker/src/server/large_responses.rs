//! Shares the memory for large responses, such as lists, among the connections of a listener.
//!
//! The size of a response is known only once it has been built. If there is no room for it then, we drop it, and
//! build it again when there is. That takes CPU time under pressure, but costs an ordinary request nothing.

use std::collections::{BTreeMap, VecDeque};

use tokio::sync::oneshot;

/// The large responses in memory, and those that wait for room, by connection ID.
#[derive(Debug, Default)]
pub(super) struct LargeResponses {
    held: BTreeMap<u64, usize>,
    total: usize,
    queue: VecDeque<Waiter>,
    /// The oldest waiter and the most promising one take turns. That way a client need not wait for a whole flood
    /// that came before it, and yet nobody starves.
    is_oldest_next: bool,
}

#[derive(Debug)]
struct Waiter {
    id: u64,
    len: usize,
    /// Whether the client has read an earlier response on this connection.
    is_reused: bool,
    admitted: oneshot::Sender<()>,
}

impl LargeResponses {
    /// A response that is larger than the whole budget has to be possible too, so it asks for only half of it.
    pub(super) fn has_room(&self, len: usize) -> bool {
        self.total + len.min(BUDGET / 2) <= BUDGET
    }

    /// Sets the size of a connection's response, whether or not there is room for it.
    pub(super) fn hold(&mut self, id: u64, len: usize) {
        self.total -= self.held.insert(id, len).unwrap_or(0);
        self.total += len;
    }

    pub(super) fn release(&mut self, id: u64) {
        if let Some(len) = self.held.remove(&id) {
            self.total -= len;
            self.admit();
        }
    }

    /// The receiver completes once the connection holds `len` bytes.
    pub(super) fn enqueue(
        &mut self,
        id: u64,
        len: usize,
        is_reused: bool,
    ) -> oneshot::Receiver<()> {
        let (admitted, receiver) = oneshot::channel();
        self.queue.push_back(Waiter {
            id,
            len,
            is_reused,
            admitted,
        });
        self.admit();
        receiver
    }

    /// Forgets the waiters whose clients have hung up.
    pub(super) fn remove_cancelled(&mut self) {
        self.queue.retain(|waiter| !waiter.admitted.is_closed());
        self.admit();
    }

    /// Whether clients that do not read are in the way of others, or exceed the budget together.
    pub(super) fn is_crowded(&self) -> bool {
        !self.queue.is_empty() || (self.total > BUDGET && self.held.len() > 1)
    }

    pub(super) fn is_held_by(&self, id: u64) -> bool {
        self.held.contains_key(&id)
    }

    /// The bytes that count against the listener's limit. An oversized response must not displace all other bodies.
    pub(super) fn memory(&self) -> usize {
        self.total.min(BUDGET)
    }

    fn admit(&mut self) {
        while let Some(waiter) = self.next_that_fits() {
            if waiter.admitted.send(()).is_ok() {
                self.hold(waiter.id, waiter.len);
                self.is_oldest_next = !self.is_oldest_next;
            }
        }
    }

    fn next_that_fits(&mut self) -> Option<Waiter> {
        let index = if self.is_oldest_next {
            0
        } else {
            // IDs rise, so the highest one has connected last.
            let waiters = self.queue.iter().enumerate();
            waiters
                .max_by_key(|(_, waiter)| (waiter.is_reused, waiter.id))?
                .0
        };
        if !self.has_room(self.queue.get(index)?.len) {
            return None;
        }
        self.queue.remove(index)
    }
}

/// The share of a listener's memory. The rest is for request bodies, streams, and the responses that are being built,
/// each of which takes several times its size.
pub(super) const BUDGET: usize = 12 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_waiter_takes_turns_with_known_readers_and_newcomers() {
        let mut responses = LargeResponses::default();
        responses.hold(0, BUDGET);
        let _waiting = [2, 5, 1, 3, 4].map(|id| responses.enqueue(id, BUDGET, id == 1));

        for (finished, next) in [(0, 1), (1, 2), (2, 5), (5, 3), (3, 4)] {
            responses.release(finished);
            assert_eq!(Vec::from_iter(responses.held.keys().copied()), [next]);
        }
        assert!(!responses.is_crowded());
    }

    #[test]
    fn a_client_that_has_hung_up_gets_no_room() {
        let mut responses = LargeResponses::default();
        responses.hold(0, BUDGET);
        drop(responses.enqueue(1, BUDGET, false));

        responses.release(0);
        assert_eq!(responses.memory(), 0);
    }
}
