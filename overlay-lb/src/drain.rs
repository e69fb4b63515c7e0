use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use core::time::Duration;

/// Decides when draining backends may be stopped: once every node has confirmed that it sends no
/// new flows to them.
///
/// Runs where backends are stopped. A node confirms after its data plane has applied the
/// [`Change`](crate::Change) that set the backend's weight to 0.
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
    /// `timeout` limits how long a backend waits for nodes that do not answer.
    #[must_use]
    pub const fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            draining: BTreeMap::new(),
            drained: VecDeque::new(),
        }
    }

    /// Waits for confirmations of these nodes. Replaces an earlier call for the same backend.
    pub fn drain(&mut self, now: Duration, backend: B, nodes: impl IntoIterator<Item = N>) {
        let drain = Drain {
            deadline: now.saturating_add(self.timeout),
            missing: nodes.into_iter().collect(),
        };
        self.draining.insert(backend, drain);
        self.release_confirmed();
    }

    /// A node sends no new flows to the backend.
    pub fn confirm(&mut self, backend: B, node: N) {
        if let Some(drain) = self.draining.get_mut(&backend) {
            drain.missing.remove(&node);
            self.release_confirmed();
        }
    }

    /// A node is down or has left: it sends nothing any more.
    pub fn remove_node(&mut self, node: N) {
        for drain in self.draining.values_mut() {
            drain.missing.remove(&node);
        }
        self.release_confirmed();
    }

    /// The backend gets flows again.
    pub fn cancel(&mut self, backend: B) {
        self.draining.remove(&backend);
        self.drained.retain(|drained| *drained != backend);
    }

    /// The next backend that may be stopped; call it until it returns `None`.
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

    /// Gives up waiting. May be called late, and has no effect before the deadline.
    pub fn handle_timeout(&mut self, now: Duration) {
        for drain in self.draining.values_mut() {
            if drain.deadline <= now {
                drain.missing.clear();
            }
        }
        self.release_confirmed();
    }

    /// When to call [`DrainBarrier::handle_timeout`]; `None`: no backend waits.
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
