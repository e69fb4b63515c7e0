//! Spreads the kept descriptors over small [queues](Queue), because removing an entry rewrites its whole queue.
//!
//! The keeper process holds one outer queue, whose entries are the receiving sockets of the small ones.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use super::queue::{self, Entry, Queue};

#[derive(Debug)]
pub(super) struct Store {
    outer: Queue,
    /// They are reused rather than removed, so the outer queue only grows.
    buckets: Vec<Bucket>,
}

#[derive(Debug)]
struct Bucket {
    queue: Queue,
    /// The entries that are in use.
    wanted: BTreeSet<u64>,
    /// How many released entries the queue still has.
    unwanted: usize,
}

impl Store {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            outer: Queue::new()?,
            buckets: Vec::new(),
        })
    }

    pub(super) fn add(&mut self, id: u64, name: &str, fd: BorrowedFd<'_>) -> io::Result<()> {
        let has_room = |bucket: &&mut Bucket| bucket.wanted.len() + bucket.unwanted < BUCKET_LEN;
        let bucket = match self.buckets.iter_mut().find(has_room) {
            Some(bucket) => bucket,
            None => {
                let queue = Queue::new()?;
                self.outer
                    .push(self.buckets.len() as u64, BUCKET_NAME, queue.as_fd())?;
                self.buckets.push_mut(Bucket {
                    queue,
                    wanted: BTreeSet::new(),
                    unwanted: 0,
                })
            }
        };

        bucket.queue.push(id, name, fd)?;
        bucket.wanted.insert(id);
        Ok(())
    }

    /// Marks an entry for [`remove_unwanted`](Self::remove_unwanted), and returns whether there is one.
    pub(super) fn release(&mut self, id: u64) -> bool {
        self.buckets.iter_mut().any(|bucket| {
            let was_wanted = bucket.wanted.remove(&id);
            bucket.unwanted += usize::from(was_wanted);
            was_wanted
        })
    }

    pub(super) fn remove_unwanted(&mut self) -> io::Result<()> {
        for bucket in self.buckets.iter_mut().filter(|bucket| bucket.unwanted > 0) {
            bucket.queue.retain(&bucket.wanted)?;
            bucket.unwanted = 0;
        }
        Ok(())
    }
}

/// The socket that keeps all entries open.
impl AsFd for Store {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.outer.as_fd()
    }
}

/// Copies the entries of a store. Version 0.3 has put them directly into the outer queue.
pub(super) fn read_all(store: BorrowedFd<'_>) -> io::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for entry in queue::read_all(store)? {
        if entry.name == BUCKET_NAME {
            entries.extend(queue::read_all(entry.fd.as_fd())?);
        } else {
            entries.push(entry);
        }
    }
    Ok(entries)
}

/// A bucket takes two descriptors. Even as single messages, its entries fit into the smallest send buffer.
const BUCKET_LEN: usize = 64;
const BUCKET_NAME: &str = "#bucket";

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    #[test]
    fn entries_are_found_across_buckets_and_released_ones_make_room() {
        let file = File::open("/dev/null").unwrap();
        let ids = |store: &Store| {
            Vec::from_iter(
                read_all(store.as_fd())
                    .unwrap()
                    .iter()
                    .map(|entry| entry.id),
            )
        };

        let mut store = Store::new().unwrap();
        for id in 0..128 {
            store.add(id, "file", file.as_fd()).unwrap();
        }
        assert!(store.release(5) && !store.release(5));
        store.remove_unwanted().unwrap();
        assert!(ids(&store).into_iter().eq((0..128).filter(|id| *id != 5)));

        store.add(128, "file", file.as_fd()).unwrap();
        assert_eq!((ids(&store).len(), store.buckets.len()), (128, 2));
    }

    #[test]
    fn the_flat_queue_of_version_0_3_is_read_too() {
        let mut queue = Queue::new().unwrap();
        queue
            .push(7, "dns", File::open("/dev/null").unwrap().as_fd())
            .unwrap();

        let entries = read_all(queue.as_fd()).unwrap();
        assert!(matches!(&entries[..], [Entry { id: 7, name, .. }] if name == "dns"));
    }
}
