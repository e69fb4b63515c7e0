//! Decides which host runs each job. Every node has a scheduler, but only the leader's is active.

use std::{collections::BTreeMap, time::Duration};

use swarm_node::store::{Batch, Leadership};
use swarm_node::{Id, NetworkOptions, Node, Peer, ServiceOptions};
use tokio::time::sleep;

use crate::Result;
use crate::state::{JOBS, LEADER, NETWORKS, PLACEMENTS, State};

pub(crate) async fn run(node: &Node) -> Result<()> {
    loop {
        let leadership = node.leadership().await?;
        tokio::select! {
            () = leadership.lost() => {}
            Err(error) = lead(node, &leadership) => {
                eprintln!("cannot schedule: {error:#}");
                sleep(Duration::from_secs(1)).await;
            }
        }
    }
}

async fn lead(node: &Node, leadership: &Leadership) -> Result<!> {
    for network in NETWORKS.map(NetworkOptions::new) {
        node.ensure_network(network.encrypted()).await?;
    }
    let web = ServiceOptions::new("web", "app")
        .publish_tcp(8080, 80)
        .publish_udp(8080, 80);
    node.ensure_service(web).await?;

    // We may be replaced without noticing. With `if_leading`, we cannot overrule our successor.
    let store = node.store();
    if let Some(me) = node
        .cluster()
        .peers()?
        .iter()
        .find(|peer| Some(peer.id) == node.status().id)
    {
        let announcement = Batch::new().put(LEADER, &me.hostname);
        store.commit(announcement.if_leading(leadership)).await?;
    }

    let mut state = State::new(node);
    loop {
        state.refresh().await?;
        let decisions = place(&state, &node.cluster().peers()?);
        if !decisions.is_empty() {
            store.commit(decisions.if_leading(leadership)).await?;
        }
    }
}

/// Gives each job without a live host to the host that has the fewest. Other jobs stay where they are.
fn place(state: &State, peers: &[Peer]) -> Batch {
    let mut load: BTreeMap<Id, usize> = peers
        .iter()
        .filter(|peer| peer.is_up)
        .map(|peer| (peer.id, 0))
        .collect();

    let mut unplaced = Vec::new();
    for (job, _) in state.list(JOBS) {
        match state.host_of(job).and_then(|host| load.get_mut(&host)) {
            Some(count) => *count += 1,
            None => unplaced.push(job),
        }
    }

    let mut batch = Batch::new();
    for job in unplaced {
        if let Some((host, count)) = load.iter_mut().min_by_key(|(_, count)| **count) {
            *count += 1;
            batch = batch.put(format!("{PLACEMENTS}{job}"), host.as_str());
        }
    }

    for (job, placement) in state.list(PLACEMENTS) {
        if state.get(JOBS, job).is_none() {
            batch = batch.delete(&placement.key);
        }
    }
    batch
}
