//! The memory for a batch of packets. It takes megabytes, so a thread has it only while it is busy.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;

use super::sys::ReceiveBatch;
use super::transmit_queue::TransmitQueue;

pub(super) struct Buffers {
    pub(super) received: ReceiveBatch,
    pub(super) queue: TransmitQueue,
}

/// The buffers that no thread is using.
pub(super) struct BufferPool {
    /// The most recently used ones are taken first, because they may still be in the CPU cache.
    spare: Mutex<Vec<Buffers>>,
    max_spare: usize,
}

impl BufferPool {
    pub(super) fn new() -> Self {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        Self {
            spare: Mutex::default(),
            max_spare: cores.max(MIN_SPARE),
        }
    }

    pub(super) fn take(&self) -> Buffers {
        let spare = self.spare().pop();
        spare.unwrap_or_else(|| Buffers {
            received: ReceiveBatch::new(BATCH_LEN, BUFFER_LEN),
            queue: TransmitQueue::new(),
        })
    }

    pub(super) fn put_back(&self, buffers: Buffers) {
        let mut spare = self.spare();
        if spare.len() < self.max_spare {
            spare.push(buffers);
        }
    }

    fn spare(&self) -> MutexGuard<'_, Vec<Buffers>> {
        self.spare.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A thread can be preempted during a batch, so more buffers than cores may be in use.
const MIN_SPARE: usize = 8;
/// Without GRO, it takes 44 messages to restore a full super-frame.
const BATCH_LEN: usize = 64;
/// The maximum length of a frame or message, with an offload header.
const BUFFER_LEN: usize = 65_536 + 64;
