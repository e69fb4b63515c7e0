//! Reachability and replication progress of the other members.

use bytes::Bytes;

use super::Consensus;
use super::relay::Paths;
use super::slow_links::LongMessages;
use crate::MemberId;
use crate::log::Payload;
use crate::output::Event;
use crate::wire::Delays;

/// What we track about another member. All times are in ticks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Peer {
    /// When we last heard from it.
    pub(crate) heard: u64,
    /// The context from its latest messages, or `None` if the one in the log is newer.
    context: Option<Bytes>,
    /// The last index it acknowledged. Only tracked by the leader.
    acknowledged: u64,
    /// When it last acknowledged an entry, received a part of one, or was fully caught up.
    pub(crate) progressed: u64,
    pub(crate) is_stalled: bool,
    /// The disk and state machine delays it last reported.
    pub(crate) delays: Delays,
    pub(crate) paths: Paths,
    pub(crate) long_messages: LongMessages,
    /// The index that a learner must reach next to be promoted.
    target: Option<Target>,
    /// How long it took to reach the previous target.
    last_lag: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Target {
    index: u64,
    since: u64,
}

impl Consensus {
    /// Records that we have heard from `from`. `context` is empty if the message carried none.
    pub(crate) fn record_message(&mut self, from: MemberId, context: Bytes) -> &mut Peer {
        // Drop non-members, except for this sender, which may be a member that our log lacks so
        // far.
        self.peers
            .retain(|id, _| *id == from || self.membership.members.contains_key(id));

        let new = Peer {
            progressed: self.ticks,
            ..Peer::default()
        };
        let peer = self.peers.entry(from).or_insert(new);
        peer.heard = self.ticks;
        if !context.is_empty() {
            peer.context = Some(context);
        }
        peer
    }

    /// Resets the tracking when we become leader, presuming everyone reachable for one election
    /// timeout.
    pub(crate) fn reset_peers(&mut self) {
        for id in self.membership.members.keys() {
            let known = self.peers.remove(id).unwrap_or_default();
            let peer = Peer {
                heard: self.ticks,
                progressed: self.ticks,
                context: known.context,
                paths: Paths {
                    direct: self.ticks,
                    ..Paths::default()
                },
                ..Peer::default()
            };
            self.peers.insert(*id, peer);
        }
    }

    pub(crate) fn delays_of(&self, id: MemberId) -> Delays {
        self.peers
            .get(&id)
            .map(|peer| peer.delays)
            .unwrap_or_default()
    }

    /// Whether we have heard from a member recently and its disk is not hung. A follower can only
    /// tell this for the leader.
    pub(crate) fn is_reachable(&self, id: MemberId) -> bool {
        if id == self.config.id {
            return true;
        }
        if !self.is_leader() {
            return self.final_role.is_none() && self.engine.raft.leader_id == id.get();
        }

        let election_ticks = u64::from(self.config.election_ticks);
        self.peers.get(&id).is_some_and(|peer| {
            self.ticks - peer.heard <= election_ticks && peer.delays.disk < self.hanging_ticks()
        })
    }

    /// Returns a member's context, preferring the one from its messages because our log may be
    /// behind.
    pub(crate) fn context_of(&self, id: MemberId) -> Bytes {
        let from_messages = self.peers.get(&id).and_then(|peer| peer.context.clone());
        let in_log = self.membership.members.get(&id);
        from_messages
            .or_else(|| in_log.map(|context| Bytes::copy_from_slice(context)))
            .unwrap_or_default()
    }

    /// Discards the context learned from messages, because the log now has a newer one.
    pub(crate) fn forget_context(&mut self, id: MemberId) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.context = None;
        }
    }

    /// Promotes a learner that has caught up. New members start as learners so that one that never
    /// comes up cannot cost the cluster its quorum.
    pub(crate) fn promote_learner(&mut self) {
        if !self.can_change_members() {
            return;
        }

        let learners: Vec<MemberId> = self.membership.learners.iter().copied().collect();
        if let Some(id) = learners.into_iter().find(|id| self.has_caught_up(*id)) {
            self.append_payloads(&[Payload::Promotion(id)]);
        }
    }

    /// Whether a learner is keeping up. Under constant load it never has every entry, so we note
    /// the current end of the log and check that it gets there within one election timeout.
    /// A longer lag that stays the same is the delay of its link, which waiting would not shorten.
    fn has_caught_up(&mut self, id: MemberId) -> bool {
        let acknowledged = self.acknowledged_by(id);
        let end = Target {
            index: self.engine.raft.raft_log.last_index(),
            since: self.ticks,
        };
        let is_reachable = self.is_reachable(id);
        let stall_ticks = self.stall_ticks();

        let Some(peer) = self.peers.get_mut(&id) else {
            return false;
        };
        let target = *peer.target.get_or_insert(end);
        if acknowledged < target.index {
            return false;
        }

        // Start the next round, in case the learner took too long for this one.
        peer.target = Some(end);

        // Allow for two writes, since the entry may arrive just after a slow write has started.
        let limit = u64::from(self.config.election_ticks) + 2 * peer.delays.disk;
        let lag = self.ticks - target.since;
        let is_steady = peer
            .last_lag
            .replace(lag)
            .is_some_and(|last| (lag..=lag + lag / 8).contains(&last));
        is_reachable && (lag <= limit || (is_steady && lag <= stall_ticks))
    }

    /// Reports members that are behind and making no progress. Only the leader can tell.
    pub(crate) fn report_stalled_members(&mut self) {
        if !self.is_leader() {
            return;
        }

        let commit = self.engine.raft.raft_log.committed;
        let stall_ticks = self.stall_ticks();
        let others: Vec<MemberId> = self
            .membership
            .members
            .keys()
            .copied()
            .filter(|id| *id != self.config.id)
            .collect();

        for id in others {
            let acknowledged = self.acknowledged_by(id);
            let is_reachable = self.is_reachable(id);
            let new = Peer {
                progressed: self.ticks,
                ..Peer::default()
            };
            let peer = self.peers.entry(id).or_insert(new);

            // A member that has every committed entry is idle rather than stalled.
            let has_progress = acknowledged > peer.acknowledged || acknowledged >= commit;
            peer.acknowledged = acknowledged;
            if has_progress {
                peer.progressed = self.ticks;
            }

            let is_stalled = self.ticks - peer.progressed >= stall_ticks;
            if is_stalled && !peer.is_stalled {
                peer.is_stalled = true;
                self.report(Event::MemberStalled {
                    id,
                    acknowledged,
                    commit,
                    is_reachable,
                });
            } else if has_progress && peer.is_stalled {
                peer.is_stalled = false;
                self.report(Event::MemberRecovered { id });
            }
        }
    }

    fn acknowledged_by(&self, id: MemberId) -> u64 {
        self.engine
            .raft
            .prs()
            .get(id.get())
            .map_or(0, |progress| progress.matched)
    }
}
