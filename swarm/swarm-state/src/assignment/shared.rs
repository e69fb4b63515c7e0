//! The parts that many assignments have in common.
//!
//! If every session built its own copy, changing a large service would cost the leader tasks times
//! nodes. Instead each part is built once, and sessions compare pointers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use super::nodes::{managers, nodes};
use super::services::assigned_service;
use crate::{AssignedNode, AssignedService, NetworkId, NodeId, ServiceId, State};

/// A cache of the shared parts, derived entirely from the state.
#[derive(Debug, Default)]
pub(crate) struct SharedParts {
    /// The last log entry that the cache reflects.
    index: u64,
    services: BTreeMap<ServiceId, ServiceViews>,
    nodes: Option<NodeParts>,
}

/// What assignments say about the nodes of the swarm.
#[derive(Debug)]
pub(super) struct NodeParts {
    /// The version of the table of nodes.
    version: u64,
    pub(super) all: Arc<[AssignedNode]>,
    pub(super) managers: Vec<(NodeId, SocketAddr)>,
}

/// The views of one service. A node sees a service only in the networks that they have in common.
#[derive(Debug, Default)]
struct ServiceViews {
    /// The networks of the service and of its tasks; `None` after a change.
    networks: Option<BTreeSet<NetworkId>>,
    present: Views,
    /// The views before the last change. Most changes, such as a new task state, do not affect them,
    /// and reusing the old `Arc` then keeps comparisons cheap.
    former: Views,
}

type Views = BTreeMap<BTreeSet<NetworkId>, Option<Arc<AssignedService>>>;

impl SharedParts {
    /// `None` if the service does not concern nodes in these networks.
    pub(super) fn service(
        &mut self,
        state: &State,
        id: ServiceId,
        networks: &BTreeSet<NetworkId>,
    ) -> Option<Arc<AssignedService>> {
        self.forget_changed(state);

        // No later change would evict the entry of a service that is gone along with its tasks.
        if state.service(id).is_none() && state.tasks_of(id).next().is_none() {
            return None;
        }

        let views = self.services.entry(id).or_default();
        let all = views.networks.get_or_insert_with(|| networks_of(state, id));

        // Nodes that share the same subset of the service's networks also share its view.
        let view = views
            .present
            .entry(&*all & networks)
            .or_insert_with_key(|common| {
                let next = assigned_service(state, id, common);
                let unchanged = views.former.remove(common).filter(|former| *former == next);
                unchanged.unwrap_or(next)
            });
        view.clone()
    }

    pub(super) fn nodes(&mut self, state: &State) -> &NodeParts {
        self.forget_changed(state);

        let version = state.nodes.version();
        let known = self.nodes.take();
        let parts = match known {
            Some(known) if known.version == version => known,
            _ => {
                // The node table also changes in ways that assignments do not show. Keep the old `Arc` in
                // that case, so that sessions still find it unchanged.
                let all: Arc<[AssignedNode]> = nodes(state).into();
                let unchanged = known.map(|known| known.all).filter(|former| *former == all);
                NodeParts {
                    version,
                    all: unchanged.unwrap_or(all),
                    managers: managers(state),
                }
            }
        };
        self.nodes.insert(parts)
    }

    fn forget_changed(&mut self, state: &State) {
        if self.index == state.index {
            return;
        }

        let changed = state.recent_changes.after(self.index);
        self.index = state.index;

        // If the list of recent changes no longer reaches back to our index, anything may have changed.
        let Some(changed) = changed else {
            self.services.clear();
            self.nodes = None;
            return;
        };

        for id in changed.iter().filter_map(|affected| affected.service) {
            if state.service(id).is_none() {
                self.services.remove(&id);
            } else if let Some(views) = self.services.get_mut(&id)
                && views.networks.take().is_some()
            {
                // Only the first change since the views were built gets here. A second one would replace
                // `former` with an empty map.
                views.former = std::mem::take(&mut views.present);
            }
        }
    }
}

/// During an update, old tasks can be in networks that the service has left.
fn networks_of(state: &State, id: ServiceId) -> BTreeSet<NetworkId> {
    let targets = state
        .service(id)
        .into_iter()
        .flat_map(|service| service.spec.task_networks());
    let of_service = targets.filter_map(|network| network.target.parse().ok());
    let of_tasks = state.tasks_of(id).flat_map(|task| &task.networks);
    of_service
        .chain(of_tasks.map(|interface| interface.network_id))
        .collect()
}
