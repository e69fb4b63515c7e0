//! The parts of `docker info` that are about the swarm.

use swarm_api::{RemoteManagerView, SwarmInfoView};

use crate::api::{
    app::AppState,
    view::{state_name, swarm_settings},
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
            cluster = state.cluster().map(swarm_settings);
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
            ..RemoteManagerView::default()
        })
        .collect();

    SwarmInfoView {
        node_id: local.node_id.map(|id| id.to_string()).unwrap_or_default(),
        node_addr: local.addr.map(|addr| addr.to_string()).unwrap_or_default(),
        local_node_state: state_name(local.state).to_owned(),
        control_available: local.is_manager,
        error: local.error,
        remote_managers,
        nodes,
        managers: manager_count,
        cluster,
        ..SwarmInfoView::default()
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
