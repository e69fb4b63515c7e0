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
    let spec = manager.read(|state| overlapping_spec(state, ingress, &nets));
    if spec.is_some() {
        manager
            .propose(Operation::RemoveNetwork { id: ingress })
            .await?;
    }
    manager
        .propose(Operation::ReportRoutes {
            node: manager.node,
            nets,
        })
        .await?;
    if let Some(spec) = spec {
        let id = NetworkId::from_random(clock::random());
        let created = manager
            .propose(Operation::CreateNetwork {
                id,
                spec: Box::new(spec),
            })
            .await;
        created.map_err(|rejection| {
            RequestError::new(rejection.kind, format!("{NO_FREE_POOL}: {rejection}"))
        })?;
    }
    Ok(())
}

const NO_FREE_POOL: &str = "this host has routes to every address of the swarm's pools; give others with --default-addr-pool";

/// The specification of the ingress network if one of `nets` overlaps with it.
fn overlapping_spec(state: &State, ingress: NetworkId, nets: &[IpNet]) -> Option<NetworkSpec> {
    let network = state.network(ingress)?;
    let overlaps = network.subnets.iter().any(|subnet| {
        let subnet = subnet.net;
        nets.iter()
            .any(|net| subnet.contains(net) || net.contains(&subnet))
    });
    overlaps.then(|| network.spec.clone())
}
