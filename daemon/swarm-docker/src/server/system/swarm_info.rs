//! The parts of `docker info` that are about the swarm.

use serde::Serialize;

use crate::api::{
    app::AppState,
    view::{SwarmSettingsView, state_name},
};

/// The swarm part of `docker info`. Without a quorum, it contains the error instead of the swarm's
/// state.
pub(super) async fn swarm_info(app: &AppState) -> SwarmInfoView {
    let mut local = app.node.raw().local_status();
    if local.is_manager
        && let Err(error) = app.node.raw().read_barrier().await
    {
        local.error = error.message;
    }

    // A worker, or a manager with an error, only reports the managers that it knows locally.
    let mut cluster = None;
    let mut nodes = 0;
    let mut managers = local.managers;
    if local.error.is_empty() {
        let _ = app.node.raw().read(|state| {
            cluster = state.cluster().map(SwarmSettingsView::new);
            nodes = state.nodes().len();
            managers = state
                .nodes()
                .values()
                .filter_map(|node| Some((node.id, node.manager.as_ref()?.addr)))
                .collect();
        });
    }

    let manager_count = if cluster.is_some() { managers.len() } else { 0 };
    let remote_managers: Vec<_> = managers
        .into_iter()
        .map(|(id, addr)| RemoteManagerView {
            node_id: id.to_string(),
            addr: addr.to_string(),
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
    let findings = [app.node.findings(), app.node.cluster_findings()].concat();
    findings
        .iter()
        .map(|finding| format!("WARNING: {finding}"))
        .collect()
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
    cluster: Option<SwarmSettingsView>,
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
