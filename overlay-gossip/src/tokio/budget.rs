//! Limits the number and the memory of TCP connections.
//!
//! A message can only be authenticated once it is complete. If newcomers were refused at a limit, a
//! stranger could keep everyone out with unfinished messages, so the source address that uses the
//! most loses a connection instead.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ::tokio::sync::Notify;

#[derive(Clone, Debug)]
pub(super) struct Budget(Arc<Mutex<Connections>>);

/// A connection's share of the budget, until it is dropped or evicted.
#[derive(Debug)]
pub(super) struct Slot {
    budget: Budget,
    id: u64,
    eviction: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Connections {
    /// In the order in which they were opened.
    open: BTreeMap<u64, Connection>,
    max_open: usize,
    max_total_len: usize,
    last_id: u64,
    evictions: u64,
}

#[derive(Debug)]
struct Connection {
    peer: IpAddr,
    weight: usize,
    len: usize,
    eviction: Arc<Notify>,
}

impl Budget {
    pub(super) fn new(max_open: usize, max_total_len: usize) -> Self {
        Self(Arc::new(Mutex::new(Connections {
            max_open,
            max_total_len,
            ..Connections::default()
        })))
    }

    /// Adds a connection. `is_member` says whether a member has the peer's address.
    pub(super) fn open(&self, peer: IpAddr, is_member: bool) -> Slot {
        let mut connections = self.lock();
        if connections.open.len() >= connections.max_open {
            connections.evict(|_| 1);
        }

        connections.last_id += 1;
        let slot = Slot {
            budget: self.clone(),
            id: connections.last_id,
            eviction: Arc::default(),
        };
        let connection = Connection {
            peer,
            weight: if is_member { 1 } else { STRANGER_WEIGHT },
            len: 0,
            eviction: Arc::clone(&slot.eviction),
        };
        connections.open.insert(slot.id, connection);
        slot
    }

    pub(super) fn evictions(&self) -> u64 {
        self.lock().evictions
    }

    fn lock(&self) -> MutexGuard<'_, Connections> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Slot {
    /// Records how many bytes the connection holds. Returns `false` if it has been evicted.
    pub(super) fn resize(&self, len: usize) -> bool {
        let mut connections = self.budget.lock();
        if let Some(connection) = connections.open.get_mut(&self.id) {
            connection.len = len;
        }

        while connections.total_len() > connections.max_total_len {
            connections.evict(|connection| connection.len);
        }
        connections.open.contains_key(&self.id)
    }

    /// Runs the connection's work, and abandons it if the connection is evicted.
    pub(super) async fn unless_evicted<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        ::tokio::select! {
            biased;
            () = self.eviction.notified() => None,
            output = work => Some(output),
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.budget.lock().open.remove(&self.id);
    }
}

impl Connections {
    fn total_len(&self) -> usize {
        self.open.values().map(|connection| connection.len).sum()
    }

    /// Evicts the costliest connection of the costliest address, or the oldest among equals.
    fn evict(&mut self, cost: fn(&Connection) -> usize) {
        let mut totals: BTreeMap<IpAddr, usize> = BTreeMap::new();
        for connection in self.open.values() {
            *totals.entry(connection.peer).or_default() += cost(connection) * connection.weight;
        }

        let victim = self.open.iter().max_by_key(|(id, connection)| {
            (
                totals.get(&connection.peer),
                cost(connection),
                Reverse(**id),
            )
        });
        if let Some((&id, connection)) = victim {
            connection.eviction.notify_one();
            self.open.remove(&id);
            self.evictions += 1;
        }
    }
}

/// Protects members from a stranger with many addresses. They are not exempt, because every user of
/// a member's host has its address.
const STRANGER_WEIGHT: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_TOTAL_LEN: usize = 64 << 20;

    #[test]
    fn a_flood_displaces_only_itself() {
        // The flood's addresses, whether they are members', and whether the other peer is a member.
        for (addresses, floods_as_member, is_member) in
            [(1, false, false), (1, true, false), (250, false, true)]
        {
            for len in [0, 1 << 20] {
                let budget = Budget::new(128, MAX_TOTAL_LEN);
                let honest = budget.open([10, 0, 1, 1].into(), is_member);
                assert!(honest.resize(len));

                let mut flood = Vec::new();
                for n in 0..250 {
                    let slot = budget.open([10, 0, 0, n % addresses].into(), floods_as_member);
                    slot.resize(len);
                    flood.push(slot);
                }

                assert!(honest.resize(3 * len), "{addresses} addresses, {len} bytes");
                assert!(budget.lock().open.len() <= 128);
                assert!(budget.lock().total_len() <= MAX_TOTAL_LEN);

                drop(flood);
                assert_eq!(budget.lock().open.len(), 1);
            }
        }
    }
}
