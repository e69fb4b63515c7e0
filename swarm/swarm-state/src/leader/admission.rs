//! Decides which host keeps a node's identity when two present its certificate. A cloned machine looks
//! just like a node that has moved, except that the original still responds.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::Leader;
use crate::object::Node;
use crate::spec::NodeState;
use crate::{NodeId, State};

/// A host's request to open a session as a certain node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Claim {
    /// The node in its certificate.
    pub node: NodeId,
    /// The host's advertised address.
    pub addr: IpAddr,
    /// The last change of that address.
    pub moved: Option<Move>,
}

/// A change of a node's address.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Move {
    /// The previous address.
    pub from: IpAddr,
    /// Whether the daemon saw the address change while it was running, which rules out a copied disk.
    pub while_running: bool,
}

/// The answer to a [`Claim`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Admission {
    /// Call [`Leader::open_session`] now.
    Admitted,
    /// Tell the host to ask again, and close the connection. By then it may be known whether the
    /// node still runs at its former address.
    Undecided,
    /// Tell the host that it is a copy, and close the connection.
    Duplicate {
        /// The address of the host that keeps the identity.
        original: IpAddr,
    },
}

/// The host most recently admitted as a node.
#[derive(Debug)]
pub(super) struct Holder {
    claim: Claim,
    /// When each of the other hosts first claimed the node, by address.
    claimants: BTreeMap<IpAddr, Instant>,
}

impl Leader {
    /// Decides whether a host may open a session as the node that it claims to be.
    pub fn admit(&mut self, now: Instant, claim: Claim, state: &State) -> Admission {
        self.notice_pause(now);

        let session = self.sessions.get(&claim.node);
        let last_message = session.map(|session| session.last_message);
        let is_connected = session.is_some_and(|session| session.is_connected);
        let holder = self.holders.get_mut(&claim.node);

        let admission = match (holder, last_message, state.node(claim.node)) {
            // The node has a live session, so the two hosts compete for it.
            (Some(holder), Some(last_message), _) if is_connected => {
                holder.contest(now, claim, last_message)
            }
            (_, _, Some(node)) if node.may_be_running() && !claim.continues(node) => {
                // The claim comes from an unknown address while the node has no session. The holder may be
                // about to reconnect, so give it time before handing over its identity.
                let returns_until = match last_message {
                    Some(last_message) if last_message >= self.since => {
                        last_message + RECONNECT_TIME
                    }
                    Some(_) | None => self.since + LEADER_SEARCH_TIME,
                };
                if now < returns_until {
                    Admission::Undecided
                } else {
                    Admission::Admitted
                }
            }
            _ => Admission::Admitted,
        };

        if admission == Admission::Admitted {
            let node = state.node(claim.node);
            if last_message.is_none()
                && node.is_some_and(|node| node.status.state == NodeState::Ready)
            {
                self.last_arrival = now;
            }

            let claimants = BTreeMap::new();
            self.holders.insert(claim.node, Holder { claim, claimants });
        }
        admission
    }
}

impl Claim {
    /// Whether the claim comes from the host on record for this node.
    fn continues(&self, node: &Node) -> bool {
        // A manager's address is trusted too, because the Raft group has already checked it.
        let manager = node.manager.as_ref();

        node.status.addr.is_none_or(|addr| self.is_host_of(addr))
            || manager.is_some_and(|manager| manager.addr.ip() == self.addr)
    }

    /// Whether the claim comes from the host that has this address, or had it until just now.
    fn is_host_of(&self, addr: IpAddr) -> bool {
        let has_just_left = self
            .moved
            .is_some_and(|moved| moved.while_running && moved.from == addr);
        self.addr == addr || has_just_left
    }

    fn has_moved_from(&self, addr: IpAddr) -> bool {
        self.moved.is_some_and(|moved| moved.from == addr)
    }
}

impl Holder {
    /// Judges a competing claim while the holder has a session.
    fn contest(&mut self, now: Instant, claim: Claim, last_message: Instant) -> Admission {
        // If the holder says that it moved from the claimant's address, it is a clone that started
        // while the original was off. Admit the original; the clone is rejected when it reconnects.
        let is_original =
            self.claim.has_moved_from(claim.addr) && !claim.has_moved_from(self.claim.addr);
        if is_original || claim.is_host_of(self.claim.addr) {
            return Admission::Admitted;
        }

        self.claimants
            .retain(|_, since| now < *since + MAX_CONTEST_TIME);
        if self.claimants.len() < MAX_CLAIMANTS {
            self.claimants.entry(claim.addr).or_insert(now);
        }

        // A message from the holder may have been in flight when the claimant appeared. Only one that
        // arrives at least `MAX_MESSAGE_DELAY` later proves that both hosts are alive.
        let since = self.claimants.get(&claim.addr).copied().unwrap_or(now);
        if last_message < since + MAX_MESSAGE_DELAY {
            return Admission::Undecided;
        }

        self.claimants.remove(&claim.addr);
        Admission::Duplicate {
            original: self.claim.addr,
        }
    }
}

/// Time for a worker to replace a connection that was closed, counted from its last heartbeat.
const RECONNECT_TIME: Duration = Duration::from_millis(1500);
/// Time for a worker to find a new leader.
const LEADER_SEARCH_TIME: Duration = Duration::from_secs(3);
/// How long the last messages of a stopped host can take to arrive.
const MAX_MESSAGE_DELAY: Duration = Duration::from_millis(1500);
/// A claim older than this is considered abandoned, so the next one from its address starts afresh.
const MAX_CONTEST_TIME: Duration = Duration::from_secs(6);
/// Bounds memory, since a node can put any address into its claims.
const MAX_CLAIMANTS: usize = 16;
