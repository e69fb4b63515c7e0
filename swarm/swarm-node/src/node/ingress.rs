//! Keeps the ingress network of a new swarm clear of the host's own networks. Other networks need
//! this only inside tasks, but the ingress network is on the hosts themselves.

use ipnet::IpNet;
use swarm_state::{NetworkId, Operation, RequestError, State, spec::NetworkSpec};
use tokio::task::spawn_blocking;

use crate::{clock, config::NodeConfig, manager::Manager, worker::host_routes};

/// Reports the host's routes. If one overlaps with the ingress network, replaces the network.
///
/// # Errors
/// The host's routes cover all default address pools.
pub(super) async fn avoid_host_routes(
    config: &NodeConfig,
    manager: &Manager,
    ingress: NetworkId,
) -> Result<(), RequestError> {
    let config = config.clone();
    let Ok(Ok(nets)) = spawn_blocking(move || host_routes::read(&config)).await else {
        return Ok(());
    };

    // The routes are reported before the network is created again, so that its new subnet avoids
    // them.
    let replaced = manager.read(|state| overlapping_spec(state, ingress, &nets));
    if replaced.is_some() {
        manager
            .propose(Operation::RemoveNetwork { id: ingress })
            .await?;
    }
    let node = manager.node;
    manager
        .propose(Operation::ReportRoutes { node, nets })
        .await?;

    if let Some(spec) = replaced {
        let create = Operation::CreateNetwork {
            id: NetworkId::from_random(clock::random()),
            spec: Box::new(spec),
        };
        if let Err(error) = manager.propose(create).await {
            return Err(RequestError::new(
                error.kind,
                format!("{NO_FREE_POOL}: {error}"),
            ));
        }
    }
    Ok(())
}

const NO_FREE_POOL: &str = "this host has routes to every address of the swarm's pools; \
    give others with --default-addr-pool";

/// The specification of the ingress network if one of `nets` overlaps with it.
fn overlapping_spec(state: &State, ingress: NetworkId, nets: &[IpNet]) -> Option<NetworkSpec> {
    let network = state.network(ingress)?;
    for subnet in &network.subnets {
        let overlaps = nets
            .iter()
            .any(|net| subnet.net.contains(net) || net.contains(&subnet.net));
        if overlaps {
            return Some(network.spec.clone());
        }
    }
    None
}
