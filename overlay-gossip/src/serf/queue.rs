//! The queue of serf messages waiting to be gossiped.

use std::collections::BTreeMap;

use bytes::Bytes;

/// A bounded queue that sends each message a limited number of times. The least sent messages go
/// first, with ties broken in favour of our own and then the oldest.
#[derive(Debug, Default)]
pub(crate) struct BroadcastQueue {
    messages: BTreeMap<Rank, Bytes>,
    total_len: usize,
    last_id: u64,
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Rank {
    transmits: u32,
    relayed: bool,
    id: u64,
}

impl BroadcastQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Bytes that are waiting, with `overhead` for each message.
    pub(crate) fn pending_len(&self, overhead: usize) -> usize {
        self.total_len + self.messages.len() * overhead
    }

    /// Queues a message. If the queue is full, the most sent messages are dropped.
    pub(crate) fn push(&mut self, message: Bytes, relayed: bool) {
        self.last_id += 1;
        self.total_len += message.len();
        let rank = Rank {
            transmits: 0,
            relayed,
            id: self.last_id,
        };
        self.messages.insert(rank, message);

        while self.messages.len() > MAX_MESSAGES || self.total_len > MAX_TOTAL_LEN {
            let Some((_, dropped)) = self.messages.pop_last() else {
                return;
            };
            self.total_len -= dropped.len();
        }
    }

    /// Takes as many messages as fit into `room` bytes, allowing `overhead` bytes for each. A
    /// message is dropped from the queue once it has been sent `max_transmits` times.
    pub(crate) fn take(
        &mut self,
        mut room: usize,
        overhead: usize,
        max_transmits: u32,
    ) -> Vec<Bytes> {
        let mut taken = Vec::new();

        // Skip a message that does not fit rather than stopping, since a later one may be shorter.
        for (&rank, message) in &self.messages {
            let len = message.len() + overhead;
            if len <= room {
                room -= len;
                taken.push((rank, message.clone()));
            }
            if room <= overhead {
                break;
            }
        }

        for (rank, message) in &taken {
            self.messages.remove(rank);
            let transmits = rank.transmits + 1;
            if transmits < max_transmits {
                self.messages
                    .insert(Rank { transmits, ..*rank }, message.clone());
            } else {
                self.total_len -= message.len();
            }
        }

        taken.into_iter().map(|(_, message)| message).collect()
    }
}

const MAX_MESSAGES: usize = 1024;
const MAX_TOTAL_LEN: usize = 512 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_sent_in_turn_and_a_limited_number_of_times() {
        let mut queue = BroadcastQueue::default();
        for byte in 0..3 {
            queue.push(vec![byte; 40].into(), byte == 0);
        }

        let mut sent = [0; 3];
        for _ in 0..10 {
            let taken = queue.take(90, 2, 4);
            assert!(taken.iter().map(|m| m.len() + 2).sum::<usize>() <= 90);
            for message in &taken {
                sent[usize::from(message[0])] += 1;
            }
        }

        assert_eq!(sent, [4; 3]);
        assert!(queue.is_empty() && queue.total_len == 0);
    }

    #[test]
    fn the_queue_is_bounded() {
        let mut queue = BroadcastQueue::default();
        for _ in 0..3 * MAX_MESSAGES {
            queue.push(vec![0; 1000].into(), true);
        }
        assert!(queue.total_len <= MAX_TOTAL_LEN && queue.messages.len() <= MAX_MESSAGES);
    }

    #[test]
    fn own_messages_go_before_relayed_ones() {
        let mut queue = BroadcastQueue::default();
        for _ in 0..3 * MAX_MESSAGES {
            queue.push(vec![0; 100].into(), true);
        }
        queue.push(vec![1; 100].into(), false);
        assert_eq!(queue.take(102, 2, 4), [vec![1; 100]]);
    }
}
