//! Handles a member's name being claimed from a different address.
//!
//! The member may simply have moved, but it keeps the name as long as it replies at its old
//! address. We remember the claim, so that if the member is declared dead the claimant can take
//! over immediately without announcing itself again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Membership;
use crate::{Event, Member, MemberState, NodeName};

/// The last claim to the name of each member.
#[derive(Debug, Default)]
pub(super) struct NameClaims(BTreeMap<NodeName, NameClaim>);

#[derive(Debug)]
struct NameClaim {
    expires: Instant,
    claimant: Member,
}

impl NameClaims {
    fn remove_expired(&mut self, now: Instant) {
        self.0.retain(|_, claim| claim.expires > now);
    }
}

impl Membership {
    /// Remembers the claim and pings the known member.
    pub(super) fn on_name_conflict(&mut self, now: Instant, known: &Member, claimant: Member) {
        let name = known.name.clone();
        let event = Event::NameConflict {
            name: name.clone(),
            known: known.addr,
            claimed: claimant.addr,
        };

        self.name_claims.remove_expired(now);
        let claims = &mut self.name_claims.0;
        if claims.len() < MAX_CLAIMS || claims.contains_key(&name) {
            let expires = now + CLAIM_RETENTION;
            claims.insert(name.clone(), NameClaim { expires, claimant });
        }

        self.event(event);
        self.probe_out_of_turn(now, &name, self.config.probe_timeout);
    }

    /// Gives the name of a dead member to the node that has claimed it, if any.
    pub(super) fn transfer_name(&mut self, now: Instant, name: &NodeName) {
        self.name_claims.remove_expired(now);

        // With a reclaim time, the name is not free yet, and the claimant has to announce itself
        // again later.
        if !self.config.dead_reclaim_time.is_zero() {
            return;
        }
        let Some(NameClaim { claimant, .. }) = self.name_claims.0.remove(name) else {
            return;
        };

        if let Some(old) = self.members.member(name.as_str()).cloned() {
            self.move_member(now, old, claimant);
        }
    }

    /// Gives the name of a member that is dead or has left to a node at another address.
    pub(super) fn move_member(&mut self, now: Instant, old: Arc<Member>, claimant: Member) {
        // The claim could be a delayed message from the member that left, so record the address
        // without reviving it. If a node really is running there, it will refute the leave.
        if old.state == MemberState::Left && claimant.incarnation <= old.incarnation {
            let moved = Member {
                addr: claimant.addr,
                ..Member::clone(&old)
            };
            self.update_member(now, moved);
            return;
        }

        self.accept_alive(now, claimant, Some(old));
    }
}

const CLAIM_RETENTION: Duration = Duration::from_secs(30);
const MAX_CLAIMS: usize = 64;
