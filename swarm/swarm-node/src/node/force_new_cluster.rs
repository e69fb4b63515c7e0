//! `docker swarm init --force-new-cluster`: recovers a swarm with this node as its only manager.

use std::{sync::Arc, time::Duration};

use swarm_io::files;
use swarm_state::{
    NodeId, RequestError, RequestErrorKind, election::LEADER_TIMEOUT, epochs::Takeover,
};
use tokio::time::timeout;

use super::{
    Membership, RawNode, Subject, Transition,
    active::READY_TIMEOUT,
    advertise::{self, AddressOptions},
    recovery_check::{LiveManagers, RecoverySource},
};
use crate::{
    config::{InitRequest, NodeConfig},
    errors::{
        already_in_swarm, cannot, cannot_start, host_problem, internal, locked, not_a_manager,
    },
    launch::ResumeError,
    manager::{
        forced_options::{apply_options, check_options},
        sole_member::{begin_epoch, end_of_log, rewrite_log, sole_member},
    },
    security::NodeIdentity,
    state_file::{StateFile, load_identity},
    worker,
};

/// Timeout for the only manager to replay its log and become the leader.
const START_TIMEOUT: Duration = LEADER_TIMEOUT.saturating_add(Duration::from_secs(5));

impl RawNode {
    /// Forces a new cluster. Unlike Docker's `init`, it never creates an empty swarm on a node that has none.
    pub(crate) async fn recover_quorum(
        &self,
        request: InitRequest,
    ) -> Result<NodeId, RequestError> {
        self.in_turn(Subject::Membership, async move |node| {
            let transition = node.begin_transition().await?;
            // A new cluster may be the only way to repair a manager that fails to start, so such a node need
            // not be active.
            if !matches!(node.membership(), Membership::Failed(_)) {
                node.require_active()?;
            }
            node.force_new_cluster(&transition, &request).await
        })
        .await
    }

    /// Makes this node the only manager of its swarm. Its tasks keep running. After an error the
    /// node continues as before.
    pub(super) async fn force_new_cluster(
        &self,
        transition: &Transition,
        request: &InitRequest,
    ) -> Result<NodeId, RequestError> {
        let config = &self.inner.config;
        let Some(stored) = StateFile::load(&config.data_dir).await? else {
            return Err(already_in_swarm()); // the node is joining
        };
        if stored.raft_id.is_none() {
            return Err(not_a_manager());
        }

        if let Some(finding) = self.clone_finding() {
            return Err(RequestError::new(
                RequestErrorKind::NodeFailed,
                finding.to_string(),
            ));
        }

        // Validate as much as possible before stopping the node, so that a bad request causes no downtime.
        let cluster = self.read(|state| state.cluster().cloned()).ok().flatten();
        check_options(request, cluster.as_ref())?;
        let mut state = with_addresses(config, stored.clone(), request).await?;
        let data_key = match self.data_key().await {
            Ok(Some(key)) => key,
            Ok(None) => return Err(host_problem("the Raft log of this manager is damaged")),
            Err(ResumeError::Locked) => return Err(locked()),
            Err(ResumeError::Rejected(error)) => return Err(error),
        };
        let identity = load_identity(&config.data_dir, &state, Some(data_key.clone())).await?;
        let id = identity.subject().node_id;
        if !request.replace {
            self.check_nothing_is_newer(&state, identity).await?;
        }

        // The log can only be rewritten while Raft does not have it open.
        if let Some(node) = self.active() {
            node.stop().await;
        }
        let rewritten = async {
            let key = data_key.clone();
            let end = files::with(&config.data_dir, |dir| end_of_log(dir, key)).await?;
            begin_epoch(&mut state, Takeover::Continued(end));
            let sole_member = sole_member(id, &state, None)?;

            // The rewritten log makes this node a leader on its own. Save the new epoch first, because
            // otherwise a crash between the two steps would leave a second leader in the old epoch.
            state.save(&config.data_dir).await?;
            let written = files::with(&config.data_dir, |dir| {
                rewrite_log(dir, sole_member, data_key)
            })
            .await;
            if written.is_err() {
                stored.save(&config.data_dir).await?;
            }
            written
        };
        let rewritten = rewritten.await;

        // The node starts again even if the log was not rewritten.
        self.resume_or_retry(transition).await;

        rewritten?;
        let node = self.lead_alone().await?;
        let (manager, worker) = self.manager_and_worker()?;
        apply_options(&manager, &worker, request).await?;
        self.wait_for_data_plane(READY_TIMEOUT).await?;
        Ok(node)
    }

    /// Fails if another manager has a leader or a newer state.
    async fn check_nothing_is_newer(
        &self,
        state: &StateFile,
        identity: NodeIdentity,
    ) -> Result<(), RequestError> {
        let config = self.config();
        let id = identity.subject().node_id;
        let assignment = match self.active() {
            Some(node) => node.assignment(),
            None => worker::load_assignment(&config.data_dir, id)
                .await
                .map(Arc::new),
        };

        let mut managers = Vec::new();
        let mut nodes = Vec::new();
        if let Some(assignment) = assignment {
            managers.extend(
                assignment
                    .managers
                    .iter()
                    .filter(|(node, _)| *node != id)
                    .map(|(_, addr)| addr),
            );
            nodes.extend(
                assignment
                    .nodes
                    .iter()
                    .filter(|node| node.id != id)
                    .filter_map(|node| node.addr),
            );
        }
        let live = LiveManagers::find(config, state, identity, managers, nodes).await?;

        let commit_index = self
            .manager()
            .map_or(0, |manager| manager.committed().index);
        live.check_nothing_is_lost(&state.epoch, RecoverySource::OwnLog { commit_index })
    }

    /// Waits until this node is the leader and has registered itself.
    pub(super) async fn lead_alone(&self) -> Result<NodeId, RequestError> {
        match self.membership() {
            Membership::Active(node) => {
                if let Some(manager) = &node.manager {
                    let leads = timeout(START_TIMEOUT, manager.raft.read_barrier()).await;
                    leads
                        .map_err(cannot("start the new cluster"))?
                        .map_err(cannot("start the new cluster"))?;
                    let _ = timeout(START_TIMEOUT, manager.wait_until_registered()).await;
                }
                tracing::warn!(
                    node = %node.node_id,
                    "this node is now the only manager of the swarm"
                );
                Ok(node.node_id)
            }
            Membership::Failed(reason) => Err(cannot_start(&reason)),
            Membership::Inactive
            | Membership::Removed
            | Membership::Pending(_)
            | Membership::Rejected(_)
            | Membership::Closed(_)
            | Membership::Locked => Err(internal("the node did not start again")),
        }
    }
}

/// Applies the request's address options, if any, on top of the stored addresses.
pub(super) async fn with_addresses(
    config: &NodeConfig,
    stored: StateFile,
    request: &InitRequest,
) -> Result<StateFile, RequestError> {
    let mut options = AddressOptions::from(request);
    if options.are_default() {
        return Ok(StateFile {
            managers: Vec::new(),
            ..stored
        });
    }

    // The stored data path is kept only along with the advertised address. If that changes, the data path
    // defaults to it, as in a new swarm.
    let stored_control = format!(
        "{}={}",
        stored.manager_addr(),
        stored.addresses.control.local
    );
    let data_path = stored.addresses.data_path;
    let stored_data_path = format!("{}={}", data_path.advertised, data_path.local);
    if options.advertise.is_empty() {
        options.advertise = &stored_control;
        if options.data_path.is_empty() {
            options.data_path = &stored_data_path;
        }
    }

    Ok(StateFile {
        raft_id: stored.raft_id,
        epoch: stored.epoch,
        swarm_networks: stored.swarm_networks,
        ..advertise::resolve(options, config.manager_port, None).await?
    })
}
