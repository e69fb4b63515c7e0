//! Mutexes whose order is checked.
//!
//! Two threads deadlock if they take two locks in opposite orders, but only when their timing is unlucky, which
//! tests rarely achieve. So each lock has a rank, and debug builds panic as soon as any thread takes locks out of order.

use std::{
    cell::Cell,
    marker::PhantomData,
    ops::{Deref, DerefMut},
    sync::{Mutex, MutexGuard, PoisonError},
};

/// A mutex with a place in the lock order. It ignores poisoning, because a panic already raises an [`Alarm`](crate::Alarm).
#[derive(Debug)]
pub struct Lock<T> {
    rank: Rank,
    mutex: Mutex<T>,
}

/// Gives access to the value of a [`Lock`] until it is dropped.
#[derive(Debug)]
pub struct LockGuard<'a, T> {
    value: MutexGuard<'a, T>,
    _held: HeldRank,
}

/// A place in the lock order. A thread may only take a lock whose rank is above those of all that it holds.
#[derive(Clone, Copy, Debug)]
pub struct Rank(u32);

/// Marks a rank as held by this thread until it is dropped.
#[derive(Debug)]
pub struct HeldRank {
    rank: Rank,
    _not_send: PhantomData<MutexGuard<'static, ()>>,
}

thread_local! {
    /// One bit for each rank that this thread holds.
    static HELD: Cell<u32> = const { Cell::new(0) };
}

impl<T> Lock<T> {
    /// Creates a lock of the last rank: no other one may be taken while it is held.
    pub const fn new(value: T) -> Self {
        Self::with_rank(Rank::LAST, value)
    }

    /// Creates a lock under which those of higher ranks may be taken.
    pub const fn with_rank(rank: Rank, value: T) -> Self {
        Self {
            rank,
            mutex: Mutex::new(value),
        }
    }

    /// Blocks until the lock is free.
    ///
    /// # Panics
    /// In a debug build, if this violates the lock order.
    #[track_caller]
    pub fn lock(&self) -> LockGuard<'_, T> {
        let held = self.rank.hold();
        LockGuard {
            value: self.mutex.lock().unwrap_or_else(PoisonError::into_inner),
            _held: held,
        }
    }
}

impl<T: Default> Default for Lock<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T> Deref for LockGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for LockGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.value
    }
}

impl Rank {
    const LAST: Self = Self(u32::BITS - 1);

    /// Creates a rank.
    ///
    /// # Panics
    /// If `position` is above 30.
    #[must_use]
    pub const fn new(position: u32) -> Self {
        assert!(position < Self::LAST.0);
        Self(position)
    }

    /// Includes another crate's lock in the order. Call this before taking that lock, and keep the result for as long.
    ///
    /// # Panics
    /// In a debug build, if this violates the lock order.
    #[must_use]
    #[track_caller]
    pub fn hold(self) -> HeldRank {
        let held = HELD.get();
        debug_assert!(
            held >> self.0 == 0,
            "a lock of rank {} was taken while one of rank {} was held",
            self.0,
            held.ilog2()
        );
        HELD.set(held | 1 << self.0);

        HeldRank {
            rank: self,
            _not_send: PhantomData,
        }
    }
}

impl Drop for HeldRank {
    fn drop(&mut self) {
        HELD.set(HELD.get() & !(1 << self.rank.0));
    }
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use std::panic::catch_unwind;

    use super::*;

    #[test]
    fn locks_can_only_be_taken_in_the_order_of_their_ranks() {
        let first = Lock::with_rank(Rank::new(0), ());
        let second = Lock::with_rank(Rank::new(1), ());
        let (last, also_last) = (Lock::new(()), Lock::new(()));
        let can_nest = |outer: &Lock<()>, inner: &Lock<()>| {
            catch_unwind(|| drop((outer.lock(), inner.lock()))).is_ok()
        };

        assert!(!can_nest(&second, &first));
        assert!(!can_nest(&last, &second));
        assert!(!can_nest(&last, &also_last));
        assert!(!can_nest(&first, &first));
        assert!(can_nest(&first, &second));
        assert!(can_nest(&second, &last));
    }
}
