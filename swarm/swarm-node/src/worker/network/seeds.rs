//! Introduces gossip to nodes that are in the assignment but not yet in the member list.
//!
//! Each contact exchanges the full member list, so if every node contacted every newcomer, a join would cost
//! O(n²). Instead a new node contacts a few peers and gossip spreads the news. The other nodes step in only
//! if it stays missing.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use overlay_gossip::tokio::Agent;
use rand::{Rng, RngExt, SeedableRng, rngs::StdRng, seq::IteratorRandom};
use swarm_state::{
    Assignment,
    worker::{GossipMember, join_batch_interval},
};
use tokio::time::sleep;

use crate::{clock, gossip::members, worker::cluster::ClusterWatch};

/// Runs until the worker stops.
pub(super) async fn run(cluster: &ClusterWatch, agent: &Agent) {
    let mut rng = StdRng::from_seed(clock::random());
    let mut assignments = cluster.assignment.subscribe();
    let mut gossip = agent.changed();
    let port = agent.local_addr().port();

    // Also try nodes that were down. If all the others have changed address since, such a node is the only
    // one through which we can find them.
    if let Some(assignment) = cluster.assignment() {
        let addrs = assignment
            .nodes
            .iter()
            .filter(|peer| peer.down)
            .filter_map(|peer| Some(SocketAddr::new(peer.addr?, port)));
        agent.join(addrs.sample(&mut rng, MAX_DOWN_SEEDS));
    }

    let mut waited_for = BTreeMap::new();
    loop {
        gossip.mark_unchanged();
        let Some(assignment) = assignments.latest() else {
            return;
        };

        let members = members(agent);
        let mut missing = missing_nodes(&assignment, &members, port);
        if missing.is_empty() {
            waited_for.clear();
            tokio::select! {
                () = assignments.changed() => {}
                Ok(()) = gossip.changed() => {}
            }
        } else {
            let up = members.iter().filter(|member| member.is_up).count();
            // A node that is in touch with most of a large swarm first gives the news time to arrive.
            let mut grace_period = Duration::ZERO;
            if up > missing.len() {
                grace_period = join_batch_interval(up) * agent.stats().slowdown;
            }

            let now = clock::instant();
            waited_for.retain(|addr, _| missing.contains(addr));
            missing.retain(|addr| *waited_for.entry(*addr).or_insert(now) + grace_period <= now);
            agent.join(select(missing, up, &mut rng));
        }

        sleep(INTERVAL).await;
    }
}

/// Returns the nodes that the agent doesn't know at their current address. It retries dead members on its own.
fn missing_nodes(assignment: &Assignment, members: &[GossipMember], port: u16) -> Vec<SocketAddr> {
    let members: BTreeMap<_, _> = members.iter().map(|member| (member.node, member)).collect();

    let mut missing = Vec::new();
    for peer in &assignment.nodes {
        let Some(addr) = peer.addr else {
            continue;
        };
        let member = members.get(&peer.id);
        let is_known = member.is_some_and(|member| member.is_up || member.addr == addr);

        if !is_known && !peer.down && peer.id != assignment.node {
            missing.push(SocketAddr::new(addr, port));
        }
    }
    missing
}

/// Selects the nodes to contact in one round. All `up` members make this choice, so together they
/// contact each missing node about [`CONTACTS`] times.
fn select(missing: Vec<SocketAddr>, up: usize, rng: &mut impl Rng) -> Vec<SocketAddr> {
    let mut selected = Vec::new();
    for addr in missing {
        if rng.random_range(0..up.max(1)) < CONTACTS {
            selected.push(addr);
        }
    }
    selected.into_iter().sample(rng, CONTACTS)
}

/// Interval between rounds, which in a small swarm is enough for gossip to find a new node.
const INTERVAL: Duration = Duration::from_millis(500);
/// The most nodes that one node contacts in a round.
const CONTACTS: usize = 3;
const MAX_DOWN_SEEDS: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_contacts_for_a_join_do_not_grow_with_the_swarm() {
        let mut rng = StdRng::seed_from_u64(1);
        let addr = |port| SocketAddr::from(([192, 0, 2, 1], port));

        for size in [10, 100, 1000] {
            let of_new_node = select((0..size).map(addr).collect(), 1, &mut rng);
            assert_eq!(of_new_node.len(), CONTACTS);

            let of_others = (0..size).flat_map(|_| select(vec![addr(0)], size.into(), &mut rng));
            assert!(of_others.count() <= 3 * CONTACTS);
        }
    }
}
