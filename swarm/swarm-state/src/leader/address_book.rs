//! Where a manager finds another one. The address in the Raft log cannot be corrected without a
//! leader, and there is no leader while the managers do not find each other.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use crate::NodeId;

/// What a manager has learnt about addresses from its connections.
///
/// The driver dials the result of [`lookup`](Self::lookup), and compares the certificate of the
/// peer with the node that it wants. It reports each outcome, and each incoming connection.
#[derive(Debug, Default)]
pub struct AddressBook {
    /// The address at which each node has last shown its certificate.
    seen: BTreeMap<NodeId, SocketAddr>,
    /// Failed attempts to reach each node since then.
    misses: BTreeMap<NodeId, usize>,
}

/// What other sources say about the address of a manager.
#[derive(Clone, Copy, Debug)]
pub struct AddressHints<'a> {
    /// Its address in the Raft log.
    pub recorded: SocketAddr,
    /// Its address in the gossip, if it is alive there.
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

        // If another manager has taken its address, it has probably got that of a manager.
        if self.is_taken(hints.recorded) {
            let free = hints.managers.iter().filter(|addr| !self.is_taken(**addr));
            candidates.extend(free);
        }

        let misses = self.misses.get(&node).copied().unwrap_or(0);
        let next = candidates.get(misses % candidates.len());
        next.copied().unwrap_or(hints.recorded)
    }

    /// Whether `node` has last shown its certificate at this address.
    pub fn has_seen(&self, node: NodeId, addr: SocketAddr) -> bool {
        self.seen.get(&node) == Some(&addr)
    }

    /// `node` has shown its certificate at this address.
    pub fn found(&mut self, node: NodeId, addr: SocketAddr) {
        self.seen.retain(|_, seen| *seen != addr);
        self.seen.insert(node, addr);
        self.misses.remove(&node);
    }

    /// `node` has not answered at this address.
    pub fn missed(&mut self, node: NodeId, addr: SocketAddr) {
        match self.seen.get(&node) {
            Some(seen) if *seen == addr => {
                self.seen.remove(&node);
            }
            // It was found at another address during the attempt.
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
