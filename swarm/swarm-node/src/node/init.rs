//! Creates a swarm with this node as its first manager.

use swarm_state::{NodeId, RequestError, RequestErrorKind, spec::LabelPlace};

use super::{RawNode, Subject, Transition, active::ActiveNode, advertise, host_check::check_host};
use crate::{
    config::InitRequest,
    launch::{Launch, parse_availability},
    manager::bootstrap::{check_data_path_port, create_swarm},
    state_file::{delete_incomplete, delete_membership},
};

impl RawNode {
    /// Creates a swarm with this node as its first manager, or recovers one with
    /// [`InitRequest::force_new_cluster`].
    ///
    /// # Errors
    /// Fails with Docker's message if the node is already in a swarm or its addresses are unusable.
    #[cfg(feature = "unstable")]
    pub async fn init_with(&self, request: InitRequest) -> Result<NodeId, RequestError> {
        self.in_turn(Subject::Entry, async move |node| {
            let transition = node.begin_transition().await?;
            node.init_now(&transition, &request).await
        })
        .await
    }

    /// Like [`init_with`](Self::init_with), but a removed founder does not start a second swarm.
    pub(crate) async fn init_unless_removed(
        &self,
        request: InitRequest,
    ) -> Result<NodeId, RequestError> {
        self.in_turn(Subject::Entry, async move |node| {
            let transition = node.begin_transition().await?;
            node.membership().check_not_removed()?;
            node.init_now(&transition, &request).await
        })
        .await
    }

    async fn init_now(
        &self,
        transition: &Transition,
        request: &InitRequest,
    ) -> Result<NodeId, RequestError> {
        for (key, value) in &request.spec.labels {
            LabelPlace::Other
                .check(key, value)
                .map_err(|error| RequestError::rpc(RequestErrorKind::InvalidArgument, error))?;
        }

        // Outside a swarm, `force_new_cluster` is just an ordinary `init`.
        match self.membership().check_not_in_swarm() {
            Err(_) if request.force_new_cluster => {
                return self.force_new_cluster(transition, request).await;
            }
            checked => checked?,
        }
        check_host(&self.inner.config).await?;

        let active = init(&self.launch(), request).await?;
        let id = active.node_id;
        self.activate(transition, active);
        Ok(id)
    }
}

/// Creates a swarm. On error, no membership is left on this host.
async fn init(launch: &Launch, request: &InitRequest) -> Result<ActiveNode, RequestError> {
    let config = &launch.config;
    let mut state = advertise::resolve(request.into(), config.manager_port, None).await?;
    state.swarm_networks.clone_from(&request.default_pools);
    let availability = parse_availability(&request.availability)?;
    check_data_path_port(config, request.data_path_port)?;
    advertise::check_gossip_port(&state.addresses, config.gossip_port).await?;

    // An interrupted attempt may have left a certificate or a Raft log, which the new swarm must not pick up.
    delete_incomplete(&config.data_dir).await?;
    let started = async {
        let (credentials, manager) =
            create_swarm(launch, request, &mut state, availability).await?;
        ActiveNode::start_new(launch, credentials, &state, Some(manager)).await
    };
    let node = started.await;
    if node.is_err() {
        delete_membership(&config.data_dir).await;
    }
    node
}
