//! The parts of `docker info` that are about the swarm.

use serde::Serialize;
use swarm_node::security::tls_info;
use swarm_state::State as SwarmState;
use swarm_state::object::Cluster;
use swarm_state::spec::NodeState;

use super::state_name;
use crate::app::AppState;
use crate::view::ClusterView;

/// The swarm part of `docker info`. Without a quorum, it contains the error instead of the swarm's
/// state.
pub(super) async fn swarm_info(app: &AppState) -> SwarmInfoView {
    let mut local = app.node.local_status();
    if local.is_manager
        && let Err(error) = app.node.read_barrier().await
    {
        local.error = error.message;
    }

    // A worker, or a manager with an error, only reports the managers that it knows locally.
    let mut cluster = None;
    let mut nodes = 0;
    let mut managers = local.managers;
    if local.error.is_empty() {
        let _ = app.node.read(|state| {
            cluster = state.cluster().map(ClusterView::new);
            nodes = state.nodes().len();
            managers = state
                .nodes()
                .values()
                .filter_map(|node| Some((node.id, node.manager.as_ref()?.addr.clone())))
                .collect();
        });
    }

    let manager_count = if cluster.is_some() { managers.len() } else { 0 };
    let remote_managers: Vec<_> = managers
        .into_iter()
        .map(|(id, addr)| RemoteManagerView {
            node_id: id.to_string(),
            addr,
        })
        .collect();

    SwarmInfoView {
        node_id: local.node_id.map(|id| id.to_string()).unwrap_or_default(),
        node_addr: local.addr.map(|addr| addr.to_string()).unwrap_or_default(),
        local_node_state: state_name(local.state),
        control_available: local.is_manager,
        error: local.error,
        remote_managers: (!remote_managers.is_empty()).then_some(remote_managers),
        nodes,
        managers: manager_count,
        cluster,
    }
}

/// What needs the operator's attention.
pub(super) fn warnings(app: &AppState) -> Vec<String> {
    let failures = app.node.data_plane_failures();
    let mut warnings: Vec<String> = failures.iter().map(ToString::to_string).collect();
    for finding in app.node.findings() {
        warnings.push(format!("WARNING: {finding}"));
    }
    for warning in app.node.address_warnings() {
        warnings.push(format!("WARNING: {warning}"));
    }

    // Only managers know the certificate authority.
    let ca_warnings = app.node.read(|state| {
        let former_managers = state.cluster().and_then(former_managers_warning);
        [former_managers, rotation_warning(state)]
    });
    warnings.extend(ca_warnings.unwrap_or_default().into_iter().flatten());
    warnings
}

/// A warning while nodes that are down delay the replacement of the certificate authority.
fn rotation_warning(state: &SwarmState) -> Option<String> {
    let cluster = state.cluster()?;
    if !cluster.is_rotating_root() {
        return None;
    }

    let new_issuer = tls_info("", &cluster.root_ca.issuer().certificate).cert_issuer_public_key;
    let mut delaying = Vec::new();
    for node in state.nodes().values() {
        let tls_info = node.description.tls_info.as_ref();
        let has_new_certificate =
            tls_info.is_some_and(|info| info.cert_issuer_public_key == new_issuer);
        if node.status.state != NodeState::Ready && !has_new_certificate {
            delaying.push(node.display_name());
        }
    }
    if delaying.is_empty() {
        return None;
    }

    Some(format!(
        "WARNING: the old certificate authority is trusted until these nodes have new certificates: {}. Start them, or remove them with \"docker node rm\"",
        delaying.join(", ")
    ))
}

/// A warning while nodes that are not managers any more may have the key of the certificate
/// authority.
fn former_managers_warning(cluster: &Cluster) -> Option<String> {
    let former_managers = &cluster.root_ca.issuer().former_managers;
    if former_managers.is_empty() {
        return None;
    }

    let nodes: Vec<&str> = former_managers.iter().map(|node| node.as_str()).collect();
    Some(format!(
        "WARNING: former managers may still have the key of the swarm's certificate authority: {}. Replace it with \"docker swarm ca --rotate\"",
        nodes.join(", ")
    ))
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SwarmInfoView {
    #[serde(rename = "NodeID")]
    node_id: String,
    node_addr: String,
    local_node_state: &'static str,
    control_available: bool,
    error: String,
    remote_managers: Option<Vec<RemoteManagerView>>,
    #[serde(skip_serializing_if = "is_zero")]
    nodes: usize,
    #[serde(skip_serializing_if = "is_zero")]
    managers: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<ClusterView>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct RemoteManagerView {
    #[serde(rename = "NodeID")]
    node_id: String,
    addr: String,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_zero(number: &usize) -> bool {
    *number == 0
}
