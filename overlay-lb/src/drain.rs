use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use core::time::Duration;

/// Holds off stopping a draining backend until every node has confirmed that it no longer sends new
/// flows there.
///
/// Run this on the node that stops the backend. Each node should confirm once its data plane has
/// applied the [`Change`](crate::Change) that sets the backend's weight to 0.
///
/// ```
/// use std::time::Duration;
/// use overlay_lb::DrainBarrier;
///
/// let mut barrier = DrainBarrier::new(Duration::from_secs(10));
/// barrier.drain(Duration::ZERO, "web.1", ["node-1", "node-2"]);
/// barrier.confirm("web.1", "node-2");
/// assert_eq!(barrier.poll_drained(), None);
/// barrier.confirm("web.1", "node-1");
/// assert_eq!(barrier.poll_drained(), Some("web.1")); // stop it now
/// ```
#[derive(Clone, Debug)]
pub struct DrainBarrier<B, N> {
    timeout: Duration,
    draining: BTreeMap<B, Drain<N>>,
    drained: VecDeque<B>,
}

#[derive(Clone, Debug)]
struct Drain<N> {
    deadline: Duration,
    /// The nodes that have not confirmed.
    missing: BTreeSet<N>,
}

impl<B: Copy + Ord, N: Copy + Ord> DrainBarrier<B, N> {
    /// Creates a barrier that waits at most `timeout` for unresponsive nodes.
    #[must_use]
    pub const fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            draining: BTreeMap::new(),
            drained: VecDeque::new(),
        }
    }

    /// Starts waiting for `nodes` to confirm, replacing any previous wait for the same backend.
    pub fn drain(&mut self, now: Duration, backend: B, nodes: impl IntoIterator<Item = N>) {
        let drain = Drain {
            deadline: now.saturating_add(self.timeout),
            missing: nodes.into_iter().collect(),
        };
        self.cancel(backend);
        self.draining.insert(backend, drain);
        self.release_confirmed();
    }

    /// Records that `node` has stopped sending new flows to `backend`.
    pub fn confirm(&mut self, backend: B, node: N) {
        if let Some(drain) = self.draining.get_mut(&backend) {
            drain.missing.remove(&node);
            self.release_confirmed();
        }
    }

    /// Stops waiting for a node that is down or has left.
    pub fn remove_node(&mut self, node: N) {
        for drain in self.draining.values_mut() {
            drain.missing.remove(&node);
        }
        self.release_confirmed();
    }

    /// Cancels the drain of a backend that is going back into service.
    pub fn cancel(&mut self, backend: B) {
        self.draining.remove(&backend);
        self.drained.retain(|drained| *drained != backend);
    }

    /// Returns the next backend that is safe to stop. Call this until it returns `None`.
    pub fn poll_drained(&mut self) -> Option<B> {
        self.drained.pop_front()
    }

    /// The nodes that have not confirmed yet.
    pub fn missing(&self, backend: B) -> impl Iterator<Item = N> {
        self.draining
            .get(&backend)
            .into_iter()
            .flat_map(|drain| drain.missing.iter().copied())
    }

    /// Releases the backends whose timeout has expired by `now`.
    pub fn handle_timeout(&mut self, now: Duration) {
        for drain in self.draining.values_mut() {
            if drain.deadline <= now {
                // Treat the nodes that have not answered as if they had confirmed.
                drain.missing.clear();
            }
        }
        self.release_confirmed();
    }

    /// Returns when [`DrainBarrier::handle_timeout`] should next be called, or `None` if nothing is
    /// draining.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Duration> {
        self.draining.values().map(|drain| drain.deadline).min()
    }

    fn release_confirmed(&mut self) {
        self.draining.retain(|backend, drain| {
            let is_confirmed = drain.missing.is_empty();
            if is_confirmed {
                self.drained.push_back(*backend);
            }
            !is_confirmed
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_wait_replaces_one_that_has_finished_but_was_not_polled() {
        let mut barrier = DrainBarrier::new(Duration::from_secs(10));
        barrier.drain(Duration::ZERO, "web.1", []);
        barrier.drain(Duration::ZERO, "web.1", ["node-1"]);
        assert_eq!(barrier.poll_drained(), None);
    }
}
