//! State that has one writer, and whose readers get snapshots.
//!
//! A `watch` channel runs conditions and updates under its lock, and hands out guards. Code that reads a second
//! channel from there can deadlock. These types hold that lock only to clone or replace the value, so a reader
//! never waits for anybody else's code. Keep a large value in an `Arc`.

use std::{future::pending, time::Instant};

use tokio::{sync::watch, time};

use crate::Lock;

/// The right to change a value. It cannot be cloned, so the value has one owner.
#[derive(Debug, Default)]
pub struct Publisher<T> {
    sender: watch::Sender<T>,
    /// Keeps an update from overwriting a concurrent change. Readers don't take it.
    writing: Lock<()>,
}

/// Reads the value of a [`Publisher`], and waits for changes. A clone has seen the same changes.
#[derive(Clone, Debug)]
pub struct Subscriber<T>(watch::Receiver<T>);

/// The publisher has been dropped, so the value will never change again.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("the publisher has been dropped")]
pub struct Closed;

impl<T: Clone> Publisher<T> {
    /// Creates a publisher without subscribers.
    pub fn new(value: T) -> Self {
        Self {
            sender: watch::Sender::new(value),
            writing: Lock::default(),
        }
    }

    /// Returns a snapshot.
    pub fn get(&self) -> T {
        self.sender.borrow().clone()
    }

    /// Replaces the value, wakes the subscribers, and returns the previous value.
    #[track_caller]
    pub fn set(&self, value: T) -> T {
        let _writing = self.writing.lock();
        self.sender.send_replace(value)
    }

    /// Like [`set`](Self::set), but does nothing if the value is the same. Returns whether it has changed.
    #[track_caller]
    pub fn set_if_different(&self, value: T) -> bool
    where
        T: PartialEq,
    {
        self.update_if(|present| std::mem::replace(present, value) != *present)
    }

    /// Changes a copy of the value, and publishes it. `change` may read any value, but must not write one or take a [`Lock`].
    #[track_caller]
    pub fn update<R>(&self, change: impl FnOnce(&mut T) -> R) -> R {
        let mut result = None;
        self.update_if(|value| {
            result = Some(change(value));
            true
        });
        result.expect("the closure has run")
    }

    /// Like [`update`](Self::update), but discards the copy if `change` returns false.
    #[track_caller]
    pub fn update_if(&self, change: impl FnOnce(&mut T) -> bool) -> bool {
        let writing = self.writing.lock();
        let mut value = self.get();
        let is_changed = change(&mut value);
        if is_changed {
            value = self.sender.send_replace(value);
        }

        // Destructors are foreign code too.
        drop(writing);
        drop(value);
        is_changed
    }

    /// Returns a subscriber that has seen the current value.
    pub fn subscribe(&self) -> Subscriber<T> {
        Subscriber(self.sender.subscribe())
    }

    /// See [`Subscriber::wait_until`].
    pub async fn wait_until(&self, condition: impl FnMut(&T) -> bool) -> T {
        self.subscribe().wait_until(condition).await
    }

    /// Whether any [`Subscriber`] exists.
    pub fn has_subscribers(&self) -> bool {
        !self.sender.is_closed()
    }

    /// Waits until the last [`Subscriber`] has been dropped.
    pub async fn unsubscribed(&self) {
        self.sender.closed().await;
    }
}

impl Publisher<()> {
    /// Wakes the subscribers. This announces changes of state that is too large to copy, and is kept in a [`Lock`] instead.
    pub fn notify(&self) {
        self.sender.send_replace(());
    }
}

impl<T: Clone> Subscriber<T> {
    /// Returns a snapshot.
    pub fn get(&self) -> T {
        self.0.borrow().clone()
    }

    /// Returns a snapshot, and marks it as seen.
    pub fn latest(&mut self) -> T {
        self.0.borrow_and_update().clone()
    }

    /// Waits for a value that has not been seen yet, and marks it as seen. Never returns once the publisher is gone.
    pub async fn changed(&mut self) {
        if self.try_changed().await.is_err() {
            pending().await
        }
    }

    /// Like [`changed`](Self::changed), for a caller that has to notice the end of the publisher.
    ///
    /// # Errors
    /// The publisher is gone, and its last value has been seen.
    pub async fn try_changed(&mut self) -> Result<(), Closed> {
        self.0.changed().await.map_err(|_| Closed)
    }

    /// Like [`changed`](Self::changed), for a value that also changes its meaning at `expiry`. A time that has
    /// already passed at this call is no change.
    pub fn changed_or_expired(
        mut self,
        expiry: Option<Instant>,
    ) -> impl Future<Output = ()> + use<T> {
        let expiry = expiry.map(time::Instant::from_std);
        let expiry = expiry.filter(|expiry| *expiry > time::Instant::now());
        async move {
            match expiry {
                Some(expiry) => drop(time::timeout_at(expiry, self.changed()).await),
                None => self.changed().await,
            }
        }
    }

    /// Returns a snapshot for which `condition` holds. No lock is held while that runs, so it may take any.
    /// Never returns if the publisher is dropped first.
    pub async fn wait_until(&mut self, condition: impl FnMut(&T) -> bool) -> T {
        let Ok(value) = self.try_wait_until(condition).await else {
            return pending().await;
        };
        value
    }

    /// Like [`wait_until`](Self::wait_until), for a caller that has to notice the end of the publisher.
    ///
    /// # Errors
    /// The publisher is gone, and its last value does not meet the condition.
    pub async fn try_wait_until(
        &mut self,
        mut condition: impl FnMut(&T) -> bool,
    ) -> Result<T, Closed> {
        loop {
            if let Some(value) = Some(self.latest()).filter(&mut condition) {
                return Ok(value);
            }
            self.try_changed().await?;
        }
    }

    /// Whether the publisher is gone.
    pub fn is_closed(&self) -> bool {
        self.0.has_changed().is_err()
    }

    /// Makes the next [`changed`](Self::changed) return at once.
    pub fn mark_changed(&mut self) {
        self.0.mark_changed();
    }

    /// Marks the current value as seen.
    pub fn mark_unchanged(&mut self) {
        self.0.mark_unchanged();
    }

    /// Returns a subscriber that has seen the current value.
    #[must_use]
    pub fn subscribe(&self) -> Self {
        let mut subscriber = self.clone();
        subscriber.mark_unchanged();
        subscriber
    }
}

/// Follows a channel of another crate, such as the status of Raft.
impl<T> From<watch::Receiver<T>> for Subscriber<T> {
    fn from(receiver: watch::Receiver<T>) -> Self {
        Self(receiver)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{Arc, mpsc},
        thread,
        time::Duration,
    };

    use futures_util::FutureExt as _;

    use super::*;

    /// Fails if `work` is blocked by a lock that the caller holds.
    fn on_other_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
        let (sender, result) = mpsc::channel();
        thread::spawn(move || sender.send(work()));
        let result = result.recv_timeout(Duration::from_secs(30));
        result.expect("a deadlock")
    }

    #[test]
    fn a_condition_does_not_block_the_writer_and_misses_no_change() {
        let number = Arc::new(Publisher::new(0));
        let reached = number.wait_until(|&seen| {
            let number = Arc::clone(&number);
            on_other_thread(move || number.set(seen + 1));
            seen == 3
        });
        assert_eq!(reached.now_or_never(), Some(3));
    }

    #[test]
    fn an_update_does_not_block_readers_and_is_invisible_until_it_is_complete() {
        let number = Publisher::new(1);
        let subscriber = number.subscribe();
        number.update(|number| {
            *number = 2;
            assert_eq!(on_other_thread(move || subscriber.get()), 1);
        });
        assert_eq!(number.get(), 2);
    }

    #[test]
    fn concurrent_updates_are_not_lost() {
        let count = Publisher::new(0);
        let increment = |count: &mut u32| {
            *count += 1;
            thread::yield_now();
        };
        thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| (0..100).for_each(|_| count.update(increment)));
            }
        });
        assert_eq!(count.get(), 400);
    }

    #[test]
    fn only_a_real_change_wakes_the_subscribers() {
        let number = Publisher::new(1);
        let mut subscriber = number.subscribe();
        assert!(!number.set_if_different(1));
        assert_eq!(subscriber.changed().now_or_never(), None);
        assert!(number.set_if_different(2));
        assert_eq!(subscriber.changed().now_or_never(), Some(()));
    }

    #[test]
    fn the_last_value_outlives_its_publisher() {
        let number = Publisher::new(1);
        let mut subscriber = number.subscribe();
        number.set(2);
        drop(number);

        assert_eq!(subscriber.changed().now_or_never(), Some(()));
        assert_eq!(subscriber.changed().now_or_never(), None);
        assert_eq!(subscriber.try_changed().now_or_never(), Some(Err(Closed)));
        let even = subscriber.wait_until(|number| number % 2 == 0);
        assert_eq!(even.now_or_never(), Some(2));
    }
}
