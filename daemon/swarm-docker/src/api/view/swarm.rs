//! The swarm's settings.

use ipnet::IpNet;
use swarm_api::SwarmView;
use swarm_node::unstable::LocalState;
use swarm_node::unstable::security::tls_info;
use swarm_state::object::Cluster;

/// The settings of the swarm, as in `docker info`.
pub fn swarm_settings(cluster: &Cluster) -> SwarmView {
    let mut pools = cluster.default_pools.clone();
    if pools.is_empty() {
        pools.push(Cluster::DEFAULT_POOL.into());
    }

    SwarmView {
        id: cluster.id.to_string(),
        version: cluster.meta.version.into(),
        created_at: cluster.meta.created_date(),
        updated_at: cluster.meta.updated_date(),
        spec: cluster.spec.clone(),
        tls_info: tls_info(
            &cluster.root_ca.certificate,
            &cluster.root_ca.issuer().certificate,
        ),
        root_rotation_in_progress: cluster.is_rotating_root(),
        default_addr_pool: pools.iter().map(IpNet::to_string).collect(),
        subnet_size: cluster.subnet_size.into(),
        data_path_port: cluster.data_path_port.into(),
        ..SwarmView::default()
    }
}

/// The settings of the swarm with its join tokens, as in `GET /swarm`.
pub fn swarm_with_tokens(cluster: &Cluster) -> SwarmView {
    let mut view = swarm_settings(cluster);
    view.join_tokens.worker.clone_from(&cluster.tokens.worker);
    view.join_tokens.manager.clone_from(&cluster.tokens.manager);
    view
}

pub(crate) const fn state_name(state: LocalState) -> &'static str {
    match state {
        LocalState::Inactive => "inactive",
        LocalState::Pending => "pending",
        LocalState::Active => "active",
        LocalState::Locked => "locked",
        LocalState::Error => "error",
    }
}
