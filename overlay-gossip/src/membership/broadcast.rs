//! The queue of membership updates waiting to be gossiped.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::wire::message::{Alive, FailureReport, IpBytes, Message};
use crate::{Member, NodeName};

/// Sends each update a limited number of times, favouring those that have been sent least. A newer
/// update about a member replaces older ones.
///
/// Updates are only encoded when they are sent, which keeps memory use low even in a simulation
/// with ten thousand queues.
#[derive(Debug, Default)]
pub(super) struct BroadcastQueue {
    order: BTreeMap<Rank, u32>,
    by_topic: BTreeMap<Topic, u32>,
    /// A slab whose indices are the ids stored in `order` and `by_topic`.
    items: Vec<Option<Item>>,
    free_ids: Vec<u32>,
    last_seq: u64,
    /// Length of all encoded messages.
    total_len: usize,
}

/// What is gossiped about a member.
#[derive(Clone, Debug)]
pub(super) enum MemberUpdate {
    Alive(Arc<Member>),
    Suspect {
        incarnation: u32,
        by: NodeName,
        refused: bool,
        probed: bool,
    },
    Dead {
        incarnation: u32,
        by: NodeName,
    },
}

/// A message's position in the queue, lowest first. The fields are compared in order, so urgent messages come first,
/// then the least sent, the longest and finally the newest.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Rank {
    priority: Priority,
    transmits: u32,
    len: Reverse<usize>,
    seq: Reverse<u64>,
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Priority {
    /// Used for refutations, since delaying one could get a live member declared dead.
    Urgent,
    Normal,
}

/// Messages with the same topic replace each other.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Topic {
    member: NodeName,
    /// Set for suspicions, so that reports from different members do not replace each other.
    suspected_by: Option<NodeName>,
}

#[derive(Debug)]
struct Item {
    topic: Topic,
    update: MemberUpdate,
    rank: Rank,
}

impl MemberUpdate {
    /// Appends the message about the member with this name.
    pub(super) fn emit(&self, name: &NodeName, out: &mut Vec<u8>) {
        let node = name.as_str();
        match self {
            Self::Alive(member) => emit_alive(member, out),
            Self::Suspect {
                incarnation,
                by,
                refused,
                probed,
            } => Message::Suspect(FailureReport {
                incarnation: *incarnation,
                node,
                from: by.as_str(),
                refused: *refused,
                probed: *probed,
            })
            .emit(out),
            Self::Dead { incarnation, by } => {
                Message::Dead(FailureReport::new(*incarnation, node, by.as_str())).emit(out);
            }
        }
    }
}

/// Appends an alive message for `member`.
pub(super) fn emit_alive(member: &Member, out: &mut Vec<u8>) {
    let ip = IpBytes::new(member.addr.ip());
    Message::Alive(Alive {
        incarnation: member.incarnation,
        node: member.name.as_str(),
        addr: ip.as_slice(),
        port: member.addr.port(),
        metadata: Some(&member.metadata),
        versions: Some(member.versions),
    })
    .emit(out);
}

impl BroadcastQueue {
    pub(super) fn len(&self) -> usize {
        self.order.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Length of all encoded messages.
    pub(super) fn total_len(&self) -> usize {
        self.total_len
    }

    /// Whether no message reports a failure or refutes one.
    pub(super) fn is_routine(&self) -> bool {
        self.order
            .values()
            .filter_map(|id| self.items.get(to_usize(*id))?.as_ref())
            .all(|item| {
                item.rank.priority == Priority::Normal
                    && matches!(item.update, MemberUpdate::Alive(_))
            })
    }

    /// Whether each message has been sent at least `transmits` times.
    pub(super) fn all_sent(&self, transmits: u32) -> bool {
        [Priority::Urgent, Priority::Normal]
            .into_iter()
            .all(|priority| {
                // Ranks sort by transmits within a priority, so only the first message needs checking.
                let next = self.order.range(Rank::first(priority, 0)..).next();
                next.is_none_or(|(rank, _)| rank.transmits >= transmits)
            })
    }

    /// Queues a message that makes all others about the member obsolete.
    pub(super) fn replace(&mut self, name: &NodeName, update: MemberUpdate) {
        self.remove_all(name);
        self.push(Topic::state_of(name), update, Priority::Normal);
    }

    /// Like [`replace`](Self::replace), but jumps to the front of the queue.
    pub(super) fn replace_urgently(&mut self, name: &NodeName, update: MemberUpdate) {
        self.remove_all(name);
        self.push(Topic::state_of(name), update, Priority::Urgent);
    }

    /// Queues a suspicion raised by `by`, keeping those raised by other members.
    pub(super) fn add_suspicion(&mut self, name: &NodeName, by: &NodeName, update: MemberUpdate) {
        // A member has only one other message, but a suspicion for each reporter, whose names anyone can invent.
        if self.len() >= MAX_LEN_FOR_SUSPICIONS && self.has_suspicion_of(name) {
            return;
        }

        let topic = Topic {
            member: name.clone(),
            suspected_by: Some(by.clone()),
        };
        self.remove(&topic);
        self.push(topic, update, Priority::Normal);
    }

    /// Queues a message without removing those it supersedes. This is deliberately wrong, and
    /// exists to test the simulator's checks.
    pub(super) fn push_without_replacing(&mut self, name: &NodeName, update: MemberUpdate) {
        self.last_seq += 1;
        let unique =
            NodeName::new(format!("{name} {}", self.last_seq)).unwrap_or_else(|_| name.clone());
        let topic = Topic {
            member: name.clone(),
            suspected_by: Some(unique),
        };
        self.push(topic, update, Priority::Normal);
    }

    /// Takes as many messages as fit into `room` bytes, allowing `overhead` bytes for each. A
    /// message is dropped from the queue once it has been sent `max_transmits` times.
    pub(super) fn take(&mut self, room: usize, overhead: usize, max_transmits: u32) -> Vec<Bytes> {
        let selected = self.select(room, overhead);

        // All messages share one allocation.
        let total_len = selected.iter().map(|(rank, _)| rank.len.0).sum();
        let mut buffer = Vec::with_capacity(total_len);
        for (rank, id) in &selected {
            if let Some(item) = self.item_mut(*id) {
                item.update.emit(&item.topic.member, &mut buffer);
            }
            self.requeue(*rank, *id, max_transmits);
        }

        let mut rest = Bytes::from(buffer);
        selected
            .iter()
            .map(|(rank, _)| rest.split_to(rank.len.0))
            .collect()
    }

    /// Picks the messages that fit, least sent first and then longest first, and removes them from
    /// `order`.
    fn select(&mut self, mut room: usize, overhead: usize) -> Vec<(Rank, u32)> {
        let mut selected: Vec<(Rank, u32)> = Vec::new();
        let mut next = self.order.keys().next().copied();

        // Each pass drains one group of messages with the same priority and transmit count.
        while let Some(group) = next {
            let group_start = Rank::first(group.priority, group.transmits);
            let group_end = Rank::first(group.priority, group.transmits + 1);

            loop {
                let free = room.saturating_sub(overhead);
                if free < MIN_MESSAGE_LEN || selected.len() >= MAX_PER_DATAGRAM {
                    return selected;
                }

                // Within a group, longer messages sort first: the range starts at the longest that
                // fits.
                let longest_fitting = Rank {
                    len: Reverse(free),
                    ..group_start
                };
                let Some((&rank, &id)) = self.order.range(longest_fitting..group_end).next() else {
                    break;
                };
                self.order.remove(&rank);
                room = free - rank.len.0;
                selected.push((rank, id));
            }

            next = self.order.range(group_end..).next().map(|(rank, _)| *rank);
        }

        selected
    }

    /// Counts a transmission and requeues the message unless it has reached its limit.
    fn requeue(&mut self, rank: Rank, id: u32, max_transmits: u32) {
        let rank = Rank {
            transmits: rank.transmits + 1,
            ..rank
        };
        if rank.transmits < max_transmits {
            self.order.insert(rank, id);
            if let Some(item) = self.item_mut(id) {
                item.rank = rank;
            }
        } else if let Some(item) = self.remove_item(id) {
            self.by_topic.remove(&item.topic);
        }
    }

    fn push(&mut self, topic: Topic, update: MemberUpdate, priority: Priority) {
        self.last_seq += 1;
        // Encode the update only to measure it. Packing datagrams needs the length, but not the bytes.
        let mut bytes = Vec::with_capacity(160);
        update.emit(&topic.member, &mut bytes);
        self.total_len += bytes.len();

        let rank = Rank {
            priority,
            transmits: 0,
            len: Reverse(bytes.len()),
            seq: Reverse(self.last_seq),
        };
        let item = Some(Item {
            topic: topic.clone(),
            update,
            rank,
        });

        let id = match self.free_ids.pop() {
            Some(id) => {
                if let Some(slot) = self.items.get_mut(to_usize(id)) {
                    *slot = item;
                }
                id
            }
            None => {
                let Ok(id) = u32::try_from(self.items.len()) else {
                    return;
                };
                self.items.push(item);
                id
            }
        };

        self.by_topic.insert(topic, id);
        self.order.insert(rank, id);
    }

    fn has_suspicion_of(&self, name: &NodeName) -> bool {
        self.by_topic
            .range(Topic::state_of(name)..)
            .take_while(|(topic, _)| topic.member == *name)
            .any(|(topic, _)| topic.suspected_by.is_some())
    }

    fn remove_all(&mut self, name: &NodeName) {
        // All topics of a member are adjacent, starting with its state.
        let first = Topic::state_of(name);
        while let Some((topic, _)) = self.by_topic.range(&first..).next()
            && topic.member == *name
        {
            let topic = topic.clone();
            self.remove(&topic);
        }
    }

    fn remove(&mut self, topic: &Topic) {
        let removed = self
            .by_topic
            .remove(topic)
            .and_then(|id| self.remove_item(id));
        if let Some(item) = removed {
            self.order.remove(&item.rank);
        }
    }

    fn item_mut(&mut self, id: u32) -> Option<&mut Item> {
        self.items.get_mut(to_usize(id))?.as_mut()
    }

    fn remove_item(&mut self, id: u32) -> Option<Item> {
        let item = self.items.get_mut(to_usize(id))?.take()?;
        self.total_len -= item.rank.len.0;
        self.free_ids.push(id);

        // Release the memory after a burst.
        if self.free_ids.len() == self.items.len() {
            self.items = Vec::new();
            self.free_ids = Vec::new();
        }

        Some(item)
    }
}

#[cfg(feature = "sim-hooks")]
impl BroadcastQueue {
    /// Whether there are several messages about the state of one member.
    pub(super) fn is_contradictory(&self) -> bool {
        let mut names = std::collections::BTreeSet::new();
        self.items
            .iter()
            .flatten()
            .filter(|item| !matches!(item.update, MemberUpdate::Suspect { .. }))
            .any(|item| !names.insert(&item.topic.member))
    }

    /// Swaps in this allocation if the queued member is equal to it, so that simulated nodes share memory.
    pub(super) fn intern(&mut self, member: &Arc<Member>) {
        if let Some(&id) = self.by_topic.get(&Topic::state_of(&member.name))
            && let Some(item) = self.item_mut(id)
            && let MemberUpdate::Alive(queued) = &mut item.update
            && queued == member
        {
            *queued = Arc::clone(member);
        }
    }
}

impl Topic {
    /// The topic of a member's alive and dead messages. It sorts before the suspicions.
    fn state_of(member: &NodeName) -> Self {
        Self {
            member: member.clone(),
            suspected_by: None,
        }
    }
}

impl Rank {
    /// The lowest possible rank with this priority and transmit count, for use as a range bound.
    fn first(priority: Priority, transmits: u32) -> Self {
        Self {
            priority,
            transmits,
            len: Reverse(usize::MAX),
            seq: Reverse(u64::MAX),
        }
    }
}

fn to_usize(id: u32) -> usize {
    usize::try_from(id).unwrap_or(usize::MAX)
}

/// A queue with this many messages takes only the first suspicion of each member.
const MAX_LEN_FOR_SUSPICIONS: usize = 4096;

/// Compound messages have at most this many parts.
const MAX_PER_DATAGRAM: usize = 255;

/// A lower bound on the encoded length of a membership message.
const MIN_MESSAGE_LEN: usize = 24;

#[cfg(test)]
mod tests {
    use super::*;

    fn name(name: &str) -> NodeName {
        NodeName::new(name).unwrap()
    }

    fn dead(by: &str) -> MemberUpdate {
        MemberUpdate::Dead {
            incarnation: 1,
            by: name(by),
        }
    }

    fn suspect(by: &str) -> MemberUpdate {
        MemberUpdate::Suspect {
            incarnation: 1,
            by: name(by),
            refused: false,
            probed: false,
        }
    }

    #[test]
    fn messages_fit_into_the_datagram_and_are_sent_a_limited_number_of_times() {
        let mut queue = BroadcastQueue::default();
        for member in ["a", "b", "c"] {
            queue.replace(&name(member), dead("someone"));
        }
        let mut sent = 0;
        for _ in 0..10 {
            let taken = queue.take(100, 2, 2);
            assert!(taken.iter().map(|m| m.len() + 2).sum::<usize>() <= 100);
            sent += taken.len();
        }
        assert_eq!(sent, 6);
        assert!(queue.is_empty() && queue.by_topic.is_empty() && queue.items.is_empty());
        assert_eq!(queue.total_len(), 0);
    }

    #[test]
    fn a_new_state_replaces_all_messages_about_the_member() {
        let mut queue = BroadcastQueue::default();
        queue.add_suspicion(&name("a"), &name("x"), suspect("x"));
        queue.add_suspicion(&name("a"), &name("y"), suspect("y"));
        queue.add_suspicion(&name("b"), &name("y"), suspect("y"));
        queue.replace(&name("a"), dead("x"));
        assert_eq!(queue.len(), 2);
        assert_eq!(queue.take(1000, 2, 1).len(), 2);
        assert!(queue.is_empty());
    }

    #[test]
    fn a_large_datagram_gets_no_more_messages_than_a_compound_can_count() {
        let mut queue = BroadcastQueue::default();
        for member in 0..300 {
            queue.replace(&name(&format!("n{member}")), dead("someone"));
        }

        assert_eq!(queue.take(65_000, 2, 1).len(), 255);
        assert_eq!(queue.take(65_000, 2, 1).len(), 45);
    }
}
