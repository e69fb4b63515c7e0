//! Anti-entropy: members compare digests of their member lists, and exchange only what differs.
//!
//! ```text
//!   ping, ack     digest of the list (8 bytes). If it differs twice in a row and no gossip is on its way:
//!   ping          digests of buckets ──▶ the members in buckets that differ, as ordinary messages
//!                                    ◀── ack with the other side's buckets; the same in return
//! ```
//!
//! Members without this extension ignore the extra fields. For those members, and when the lists
//! differ too much, we fall back to a full push-pull over TCP.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use super::Membership;
use super::broadcast::MemberUpdate;
use crate::member_list::bucket_of;
use crate::wire::message::{Ack, Message, Ping, Source};
use crate::wire::packet::{self, COMPOUND_OVERHEAD};
use crate::{Member, MemberState, NodeName};

#[derive(Debug)]
pub(super) struct AntiEntropy {
    /// Number of digests in a row that differed from this node's.
    mismatches: u32,
    /// Number of comparisons since the last equal digest.
    attempts: u32,
    /// No comparison starts before this time.
    next: Instant,
    /// Replies sent since `replies_since`, for rate limiting.
    replies: u32,
    replies_since: Instant,
}

impl AntiEntropy {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            mismatches: 0,
            attempts: 0,
            next: now,
            replies: 0,
            replies_since: now,
        }
    }
}

impl Membership {
    /// Compares a member's digest with ours and starts a repair if they keep differing.
    pub(super) fn on_digest(&mut self, now: Instant, name: &NodeName, digest: u64) {
        if digest == self.members.digest() {
            self.anti_entropy.mismatches = 0;
            self.anti_entropy.attempts = 0;
            return;
        }
        self.anti_entropy.mismatches = self.anti_entropy.mismatches.saturating_add(1);

        // Leave the repair to pending gossip, unless the backlog is so long that comparing is
        // faster.
        let gossip_is_sent = self.broadcasts.all_sent(self.max_transmits() / 2);
        let gossip_is_slow = self.gossip_backlog() > self.config.probe_interval / 2;
        let is_gossip_pending = !gossip_is_sent && !gossip_is_slow;
        if is_gossip_pending || !self.config.tuning.anti_entropy {
            return;
        }

        // A single mismatch may just be gossip in flight, so normally wait for a second one.
        let (required_mismatches, pause) = if gossip_is_slow {
            (1, self.config.probe_interval / 2)
        } else {
            (2, self.config.probe_interval)
        };
        if self.anti_entropy.mismatches < required_mismatches || now < self.anti_entropy.next {
            return;
        }

        self.anti_entropy.mismatches = 0;
        self.anti_entropy.next = now + pause;
        self.anti_entropy.attempts += 1;
        if self.anti_entropy.attempts > MAX_ATTEMPTS {
            self.anti_entropy.attempts = 0;
            self.push_pull_queue.insert((now, name.clone()));
        } else {
            self.sync_with(now, name);
        }
    }

    /// Reconciles our member list with `name`, using bucket digests if it supports them and a
    /// push-pull otherwise.
    pub(super) fn sync_with(&mut self, now: Instant, name: &NodeName) {
        let Some(entry) = self.members.get(name.as_str()) else {
            return;
        };
        if !entry.member.versions.has_extensions() || !self.config.tuning.anti_entropy {
            self.push_pull_queue.insert((now, name.clone()));
            return;
        }

        // About four members per bucket.
        let to = entry.member.addr;
        let count = (self.members.len() / 4)
            .next_power_of_two()
            .clamp(MIN_BUCKETS, MAX_BUCKETS);
        let buckets = self.digest_buckets(count);
        let digest = Some(self.members.digest());

        let source = Source {
            node: self.config.name.as_str(),
            ..Source::default()
        };
        let ping = Ping {
            digest,
            buckets: Some(&buckets),
            ..Ping::new(0, name.as_str(), source)
        };

        let message = Message::Ping(ping).to_vec();
        self.stats.member_list_syncs += 1;
        self.transmit(to, &message, false);
    }

    /// Sends `name` our entries for every bucket whose digest differs. If `reply_to` is set, also
    /// sends our own digests so that it can do the same for us.
    pub(super) fn on_digest_buckets(
        &mut self,
        now: Instant,
        name: &NodeName,
        buckets: &[u8],
        reply_to: Option<u32>,
    ) {
        let count = buckets.len() / BUCKET_LEN;
        if !self.config.tuning.anti_entropy || !is_valid_count(count) || !self.may_reply(now) {
            return;
        }
        let Some(to) = self.members.addr_of(name.as_str()) else {
            return;
        };

        let own_buckets = self.digest_buckets(count);
        let (ours, _) = own_buckets.as_chunks::<BUCKET_LEN>();
        let (theirs, _) = buckets.as_chunks::<BUCKET_LEN>();
        let differs: Vec<bool> = ours
            .iter()
            .zip(theirs)
            .map(|(own, other)| own != other)
            .collect();
        if !differs.contains(&true) {
            return;
        }

        // Only the request is answered with buckets, or the two sides would answer each other
        // forever.
        if let Some(seq) = reply_to {
            let digest = Some(self.members.digest());
            let ack = Message::Ack(Ack {
                digest,
                buckets: Some(&own_buckets),
                ..Ack::new(seq)
            });
            self.transmit(to, &ack.to_vec(), false);
        }

        let datagrams = self.members_in_buckets(&differs);
        if datagrams.len() > MAX_DATAGRAMS {
            self.push_pull_queue.insert((now, name.clone()));
            return;
        }
        for messages in datagrams.iter().filter(|messages| !messages.is_empty()) {
            self.transmit(to, &packet::compound(messages), false);
        }
    }

    /// Replies to an unknown node with our bucket digests, prompting it to send the entries we
    /// lack. The reply is no larger than the request, so it cannot be used for amplification.
    pub(super) fn on_digest_buckets_of_unknown_node(
        &mut self,
        now: Instant,
        from: SocketAddr,
        buckets: &[u8],
        seq: u32,
    ) {
        let count = buckets.len() / BUCKET_LEN;
        if self.config.tuning.anti_entropy && is_valid_count(count) && self.may_reply(now) {
            let buckets = self.digest_buckets(count);
            let ack = Message::Ack(Ack {
                buckets: Some(&buckets),
                ..Ack::new(seq)
            });
            self.transmit(from, &ack.to_vec(), false);
        }
    }

    /// Handles a message from a known member at an unexpected address, which probably means that it
    /// has moved. It may be unaware that we consider it suspect or dead, so in that case we tell it
    /// and let it refute. Otherwise we probe its old address.
    pub(super) fn on_unexpected_address(
        &mut self,
        now: Instant,
        name: &NodeName,
        from: SocketAddr,
    ) {
        let Some(entry) = self.members.get(name.as_str()) else {
            return;
        };

        let Member {
            incarnation, state, ..
        } = *entry.member;
        if state != MemberState::Alive && self.may_reply(now) {
            let by = self.config.name.clone();
            let mut message = Vec::with_capacity(96);
            let update = MemberUpdate::Suspect {
                incarnation,
                by,
                refused: false,
                probed: false,
            };
            update.emit(name, &mut message);
            self.transmit(from, &message, false);
        } else {
            self.probe_out_of_turn(now, name, self.config.probe_timeout);
        }
    }

    /// Rate-limits replies that can be larger than their request, to prevent traffic amplification.
    pub(super) fn may_reply(&mut self, now: Instant) -> bool {
        let state = &mut self.anti_entropy;
        if now.saturating_duration_since(state.replies_since) >= self.config.probe_interval {
            state.replies_since = now;
            state.replies = 0;
        }

        state.replies += 1;
        state.replies <= MAX_REPLIES_PER_INTERVAL
    }

    /// Encodes the members in the selected buckets, grouped by datagram.
    fn members_in_buckets(&self, is_selected: &[bool]) -> Vec<Vec<Bytes>> {
        let room = self.compound_room();
        let mut datagrams = Vec::new();
        let mut messages = Vec::new();
        let mut used = 0;

        for entry in self.members.iter() {
            let bucket = bucket_of(&entry.member.name, is_selected.len());
            if is_selected.get(bucket) != Some(&true) {
                continue;
            }

            let message = current_state(&entry.member, &self.config.name);
            let len = message.len() + COMPOUND_OVERHEAD;
            if used + len > room || messages.len() >= MAX_MESSAGES_PER_DATAGRAM {
                datagrams.push(std::mem::take(&mut messages));
                used = 0;
            }
            used += len;
            messages.push(message);
        }

        datagrams.push(messages);
        datagrams
    }

    fn digest_buckets(&self, count: usize) -> Vec<u8> {
        self.members
            .digest_buckets(count)
            .into_iter()
            .flat_map(u32::to_be_bytes)
            .collect()
    }
}

/// Encodes a member's state for a peer. A dead member is reported as merely suspect, so that it
/// still has a chance to refute.
fn current_state(member: &Arc<Member>, local_name: &NodeName) -> Bytes {
    let incarnation = member.incarnation;
    let update = match member.state {
        MemberState::Alive | MemberState::Suspect => MemberUpdate::Alive(Arc::clone(member)),
        MemberState::Dead => MemberUpdate::Suspect {
            incarnation,
            by: local_name.clone(),
            refused: false,
            probed: false,
        },
        MemberState::Left => MemberUpdate::Dead {
            incarnation,
            // On the wire, a leave is a dead message from the member itself.
            by: member.name.clone(),
        },
    };

    let mut message = Vec::with_capacity(128);
    update.emit(&member.name, &mut message);
    message.into()
}

fn is_valid_count(buckets: usize) -> bool {
    buckets.is_power_of_two() && buckets <= MAX_BUCKETS
}

/// The length of one bucket's digest, in bytes.
const BUCKET_LEN: usize = 4;
const MIN_BUCKETS: usize = 16;
/// Keeps the digests within 1 KiB so that they fit into one datagram.
const MAX_BUCKETS: usize = 256;
/// If a repair needs more datagrams than this, a push-pull is cheaper.
const MAX_DATAGRAMS: usize = 6;
/// A compound message counts its parts in one byte.
const MAX_MESSAGES_PER_DATAGRAM: usize = 250;
const MAX_REPLIES_PER_INTERVAL: u32 = 16;
/// Fall back to a push-pull after this many comparisons have failed to converge.
const MAX_ATTEMPTS: u32 = 3;
