//! The memory for a batch of packets. It takes megabytes, so a thread has it only while it is busy.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;

use super::sys::ReceiveBatch;
use super::transmit_queue::TransmitQueue;

pub(super) struct Buffers {
    pub(super) received: ReceiveBatch,
    pub(super) queue: TransmitQueue,
    is_permanent: bool,
}

/// The buffers that no thread is using.
///
/// There is a permanent set for each core. A thread can be preempted during a batch, though, and hundreds can be
/// after a broadcast or a restart. The others then get temporary buffers, because no network may wait for another.
pub(super) struct BufferPool {
    /// Taken from the back, where the permanent ones are, and those that may still be in the CPU cache.
    spare: Mutex<VecDeque<Buffers>>,
    max_spare: usize,
}

impl Buffers {
    fn new(is_permanent: bool) -> Self {
        let received = ReceiveBatch::new(BATCH_LEN, BUFFER_LEN);
        if is_permanent {
            received.use_huge_page();
        }
        Self {
            received,
            queue: TransmitQueue::new(),
            is_permanent,
        }
    }
}

impl BufferPool {
    pub(super) fn new() -> Self {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        Self {
            spare: Mutex::new((0..cores).map(|_| Buffers::new(true)).collect()),
            max_spare: cores + MAX_TEMPORARY,
        }
    }

    pub(super) fn take(&self) -> Buffers {
        let spare = self.spare().pop_back();
        spare.unwrap_or_else(|| Buffers::new(false))
    }

    pub(super) fn put_back(&self, buffers: Buffers) {
        let mut spare = self.spare();
        if buffers.is_permanent {
            spare.push_back(buffers);
        } else {
            spare.push_front(buffers);
        }

        // Unmap the excess without the lock.
        let _excess = (spare.len() > self.max_spare).then(|| spare.pop_front());
        drop(spare);
    }

    fn spare(&self) -> MutexGuard<'_, VecDeque<Buffers>> {
        self.spare.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// So many temporary buffers are kept, or a host with more busy networks than cores would map them all the time.
const MAX_TEMPORARY: usize = 4;
/// Without GRO, it takes 44 messages to restore a full super-frame.
const BATCH_LEN: usize = 64;
/// The maximum length of a frame or message, with an offload header.
const BUFFER_LEN: usize = 65_536 + 64;
