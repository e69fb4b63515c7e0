//! The swarm's settings.

use ipnet::IpNet;
use serde::Serialize;
use swarm_node::unstable::LocalState;
use swarm_node::unstable::security::tls_info;
use swarm_state::object::Cluster;
use swarm_state::spec::{SwarmSpec, TlsInfo};

use super::MetaView;

/// The settings of the swarm, as in `docker info`.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct SwarmSettingsView {
    #[serde(flatten)]
    pub meta: MetaView,
    pub spec: SwarmSpec,
    #[serde(rename = "TLSInfo")]
    pub tls_info: TlsInfo,
    pub root_rotation_in_progress: bool,
    pub default_addr_pool: Vec<IpNet>,
    pub subnet_size: u8,
    pub data_path_port: u16,
}

impl SwarmSettingsView {
    pub fn new(cluster: &Cluster) -> Self {
        let mut pools = cluster.default_pools.clone();
        if pools.is_empty() {
            pools.push(Cluster::DEFAULT_POOL.into());
        }

        Self {
            meta: MetaView::new(&cluster.id, cluster.meta),
            spec: cluster.spec.clone(),
            tls_info: tls_info(
                &cluster.root_ca.certificate,
                &cluster.root_ca.issuer().certificate,
            ),
            root_rotation_in_progress: cluster.is_rotating_root(),
            default_addr_pool: pools,
            subnet_size: cluster.subnet_size,
            data_path_port: cluster.data_path_port,
        }
    }
}

/// The settings of the swarm with its join tokens, as in `GET /swarm`.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct SwarmView {
    #[serde(flatten)]
    pub cluster: SwarmSettingsView,
    pub join_tokens: JoinTokensView,
}

impl SwarmView {
    pub fn new(cluster: &Cluster) -> Self {
        let tokens = &cluster.tokens;
        let join_tokens = JoinTokensView {
            worker: tokens.worker.clone(),
            manager: tokens.manager.clone(),
        };
        Self {
            cluster: SwarmSettingsView::new(cluster),
            join_tokens,
        }
    }
}

/// Join tokens by role, in the format `SWMTKN-1-…`.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct JoinTokensView {
    pub worker: String,
    pub manager: String,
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
