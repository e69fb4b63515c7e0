//! Scheduled deliveries, ordered by time.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::net::SocketAddr;
use std::time::Instant;

use bytes::Bytes;
use overlay_gossip::{DialError, DialId};

/// Something that happens to a node at a scheduled time.
#[derive(Clone, Debug)]
pub(super) enum Delivery {
    /// A timeout of the node is due.
    Timeout { node: usize },
    Datagram {
        from: SocketAddr,
        to: usize,
        payload: Bytes,
    },
    /// The request of a TCP exchange.
    Request {
        stream: u64,
        from: SocketAddr,
        to: usize,
        payload: Bytes,
    },
    /// The reply of a TCP exchange; `run`: the run of the node that has dialled.
    Reply {
        to: usize,
        run: u64,
        id: DialId,
        payload: Bytes,
    },
    DialFailed {
        to: usize,
        run: u64,
        id: DialId,
        error: DialError,
    },
    /// The timeout of a TCP exchange has passed.
    DialTimeout { stream: u64 },
}

/// Deliveries at the same time keep their order.
#[derive(Debug, Default)]
pub(super) struct DeliveryQueue {
    /// Time, sequence number and position in `deliveries`.
    order: BinaryHeap<Reverse<(Instant, u64, usize)>>,
    deliveries: Vec<Option<Delivery>>,
    free: Vec<usize>,
    last_number: u64,
}

impl DeliveryQueue {
    pub(super) fn push(&mut self, at: Instant, delivery: Delivery) {
        self.last_number += 1;
        let position = match self.free.pop() {
            Some(position) => {
                self.deliveries[position] = Some(delivery);
                position
            }
            None => {
                self.deliveries.push(Some(delivery));
                self.deliveries.len() - 1
            }
        };
        self.order.push(Reverse((at, self.last_number, position)));
    }

    /// The time of the next delivery.
    pub(super) fn next_time(&self) -> Option<Instant> {
        self.order.peek().map(|Reverse((at, ..))| *at)
    }

    pub(super) fn pop(&mut self) -> Option<Delivery> {
        let Reverse((_, _, position)) = self.order.pop()?;
        self.free.push(position);
        self.deliveries[position].take()
    }
}
