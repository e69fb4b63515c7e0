//! Tells managers from older epochs that they have been replaced. They may still have a quorum among
//! themselves, and would otherwise keep managing any nodes that missed the change.
//!
//! The cluster state lists the managers that an epoch replaced, but knows nothing of a rival epoch, which
//! arises when the same backup is restored twice. To find those, each node publishes its epoch in its gossip
//! metadata. That is only a hint about whom to contact: an epoch is adopted only from a greeting.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use futures_util::future::join_all;
use overlay_gossip::{Metadata, tokio::Agent};
use swarm_io::tick;
use swarm_state::object::Epoch;

use crate::{rpc::messages::Hello, worker::Worker};

/// Interval between rounds of greetings.
const INTERVAL: Duration = Duration::from_secs(2);
/// Caps the connections per round, since gossip members can claim any number of epochs.
const MAX_RIVALS: usize = 8;

/// Runs until the node stops.
pub(super) async fn inform(worker: &Worker, is_manager: bool) {
    let mut shown = Epoch::default();

    loop {
        tick(INTERVAL).await;
        let (Some(assignment), Some(gossip)) = (worker.assignment(), worker.gossip()) else {
            continue;
        };

        let credentials = worker.credentials();
        let epoch = credentials.epoch.epoch();
        if epoch != shown {
            show(&gossip, epoch);
            shown = epoch;
        }

        // This is the managers' job. A worker steps in only while it has no session, as they may be down.
        if is_manager || !worker.has_session() {
            let mut managers = rival_managers(&gossip, epoch);
            managers.extend(&assignment.replaced_managers);

            // The epochs are exchanged in the handshake, so the connections themselves are not needed.
            let greetings = managers
                .iter()
                .map(|addr| credentials.dial(*addr, &Hello::Greet));
            join_all(greetings).await;
        }
    }
}

/// Publishes our epoch in this node's gossip metadata.
fn show(gossip: &Agent, epoch: Epoch) {
    let json = serde_json::to_vec(&epoch).unwrap_or_default();
    if let Ok(metadata) = Metadata::try_from(json.as_slice()) {
        gossip.set_metadata(metadata);
    }
}

/// Returns the founding manager of each foreign epoch seen in gossip.
fn rival_managers(gossip: &Agent, own: Epoch) -> BTreeSet<SocketAddr> {
    let members = gossip.members();
    let epochs: BTreeSet<Epoch> = members
        .iter()
        .filter(|member| member.state.is_up() && !member.metadata.is_empty())
        .filter_map(|member| serde_json::from_slice(&member.metadata).ok())
        .filter(|epoch| *epoch != own)
        .collect();

    epochs
        .iter()
        .rev()
        .take(MAX_RIVALS)
        .filter_map(|epoch| epoch.manager)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::samples::assert_gossip_is_kept;

    #[test]
    fn the_metadata_of_version_0_3_loses_no_field() {
        assert_gossip_is_kept::<Epoch>("Epoch");
    }
}
