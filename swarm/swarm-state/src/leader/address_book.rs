//! Helps managers find each other after their addresses have changed. The Raft log alone is not enough,
//! because correcting an address there takes a leader, and electing one takes working addresses.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use crate::NodeId;

/// What a manager has learnt about addresses from its connections.
///
/// The driver dials the address from [`lookup`](Self::lookup) and checks whether the peer's certificate
/// belongs to the intended node. It reports the outcome of each attempt, as well as each incoming
/// connection.
#[derive(Debug, Default)]
pub struct AddressBook {
    /// Where each node last authenticated itself.
    seen: BTreeMap<NodeId, SocketAddr>,
    /// Failed attempts to reach each node since then.
    misses: BTreeMap<NodeId, usize>,
}

/// A manager's possible addresses, from sources other than our own connections.
#[derive(Clone, Copy, Debug)]
pub struct AddressHints<'a> {
    /// The manager's address in the Raft log.
    pub recorded: SocketAddr,
    /// The manager's address according to gossip, if gossip considers it alive.
    pub gossip: Option<IpAddr>,
    /// The addresses of all managers in the Raft log.
    pub managers: &'a [SocketAddr],
}

impl AddressBook {
    /// The address at which to try `node` next.
    pub fn lookup(&self, node: NodeId, hints: AddressHints<'_>) -> SocketAddr {
        if let Some(addr) = self.seen.get(&node) {
            return *addr;
        }

        let mut candidates = Vec::new();
        candidates.extend(
            hints
                .gossip
                .map(|ip| SocketAddr::new(ip, hints.recorded.port())),
        );
        candidates.push(hints.recorded);

        // If another manager now has the recorded address, they have probably swapped, so try the
        // others too.
        if self.is_taken(hints.recorded) {
            let free = hints.managers.iter().filter(|addr| !self.is_taken(**addr));
            candidates.extend(free);
        }

        // Each failed attempt moves on to the next candidate.
        let misses = self.misses.get(&node).copied().unwrap_or(0);
        let next = candidates.get(misses % candidates.len());
        next.copied().unwrap_or(hints.recorded)
    }

    /// Where each manager last authenticated itself.
    pub const fn seen(&self) -> &BTreeMap<NodeId, SocketAddr> {
        &self.seen
    }

    /// Whether this is the address at which `node` last authenticated itself.
    pub fn has_seen(&self, node: NodeId, addr: SocketAddr) -> bool {
        self.seen.get(&node) == Some(&addr)
    }

    /// Records that `node` has authenticated itself at this address.
    pub fn found(&mut self, node: NodeId, addr: SocketAddr) {
        // An address belongs to one node, so whoever we saw there before must have moved.
        self.seen.retain(|_, seen| *seen != addr);
        self.seen.insert(node, addr);
        self.misses.remove(&node);
    }

    /// Records that `node` could not be reached at this address.
    pub fn missed(&mut self, node: NodeId, addr: SocketAddr) {
        match self.seen.get(&node) {
            Some(seen) if *seen == addr => {
                self.seen.remove(&node);
            }
            // The node turned up at a different address during the attempt.
            Some(_) => {}
            None => {
                let misses = self.misses.entry(node).or_default();
                *misses = misses.wrapping_add(1);
            }
        }
    }

    fn is_taken(&self, addr: SocketAddr) -> bool {
        self.seen.values().any(|seen| *seen == addr)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The addresses that manager 0 tries for manager 1, until it finds it. The log has the address
    /// `i` for manager `i`, which is at `present[i]` now.
    fn attempts(present: [u8; 3], gossip: Option<u8>) -> Vec<u8> {
        let hints = AddressHints {
            recorded: addr(1),
            gossip: gossip.map(|host| addr(host).ip()),
            managers: &[0, 1, 2].map(addr),
        };
        let mut book = AddressBook::default();
        book.found(node(0), addr(present[0]));

        let mut tried = Vec::new();
        while tried.last() != Some(&present[1]) && tried.len() < 8 {
            let next = book.lookup(node(1), hints);
            book.missed(node(1), next);
            if let Some(other) = present.iter().position(|host| addr(*host) == next) {
                book.found(node(other), next);
            }
            tried.push((0..10).find(|host| addr(*host) == next).unwrap());
        }
        tried
    }

    fn addr(host: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, host], 2377))
    }

    fn node(number: usize) -> NodeId {
        NodeId::from_random([u8::try_from(number).unwrap(); 16])
    }

    #[test]
    fn a_manager_is_found_after_each_permutation_of_addresses() {
        for present in [[0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1]] {
            let tried = attempts(present, None);
            assert_eq!(tried.last(), Some(&present[1]), "{present:?}: {tried:?}");
        }
    }

    #[test]
    fn the_gossip_is_tried_first_but_can_be_outdated() {
        assert_eq!(attempts([7, 8, 9], Some(8)), [8]);
        assert_eq!(attempts([0, 1, 2], Some(8)), [8, 1]);
    }
}
