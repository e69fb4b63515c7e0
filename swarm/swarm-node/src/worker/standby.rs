//! Keeps the network running while the worker cannot start, because the node is locked or its manager has failed.
//!
//! The node's tasks and attachments are still running and receiving traffic, so DNS and encrypted networks
//! are served from the last saved state. That state stays frozen until a worker starts.

use std::{fmt, sync::Arc, time::Duration};

use futures_util::future::join_all;
use swarm_state::{
    Assignment, NetworkId,
    worker::{EndpointOutput, EndpointSupervisor, Endpoints},
};
use tokio::{sync::mpsc, time::timeout};

use super::{
    cluster::ClusterWatch,
    config::WorkerConfig,
    network::{
        NodeNetwork,
        endpoint_io::{EndpointIo, Patience, complete, until},
        gossip,
    },
    recovery::recover,
    saved,
};
use crate::clock;

/// A data plane without a worker. It must be stopped before a worker starts.
#[derive(Clone)]
pub(crate) struct Standby {
    network: Arc<NodeNetwork>,
    assignment: Arc<Assignment>,
}

impl Standby {
    /// Returns `None` if there is no saved assignment for this address, or if the data plane fails to start.
    pub(crate) async fn start(config: &WorkerConfig) -> Option<Self> {
        let assignment = Arc::new(saved::load_any(&config.node.data_dir).await.ok()??);
        if !assignment.is_for(config.addresses.control.advertised) {
            return None;
        }

        let recovered = recover(config, assignment.node, Some(&assignment))
            .await
            .inspect_err(|error| tracing::warn!(%error, "DNS and encrypted networks do not work"))
            .ok()?;
        Some(Self {
            network: recovered.network,
            assignment,
        })
    }

    /// Takes all workloads out of the other nodes' load balancers, because the host is shutting down.
    /// That only needs gossip, whose keys are in the saved assignment.
    pub(crate) async fn drain(&self) {
        let mut workloads = gossip::networks_by_workload(&self.assignment);
        let adopted = self.network.workloads();
        workloads.retain(|id, _| adopted.contains(id));
        if workloads.is_empty() {
            return;
        }

        let cluster = ClusterWatch::new(Some(Arc::clone(&self.assignment)));
        let drain = async {
            cluster.wait_for_gossip().await;
            let drains = workloads.into_iter().map(|(id, networks)| {
                let io = EndpointIo::new(&cluster, &self.network, id, Patience::Limited);
                drain_workload(io, networks)
            });
            join_all(drains).await;
        };

        // Gossip has to run alongside the drain. Without a worker, nothing handles the peers' port probes.
        let (ignored_probes, _) = mpsc::channel(1);
        let network = Arc::clone(&self.network);
        let is_drained = tokio::select! {
            () = gossip::run(cluster.clone(), network, ignored_probes, Arc::default()) => false,
            drained = timeout(DRAIN_TIMEOUT, drain) => drained.is_ok(),
        };
        if !is_drained {
            tracing::warn!("some nodes may still send connections to this node's workloads");
        }

        if let Some(agent) = cluster.gossip() {
            agent.shutdown().await;
        }
    }

    /// Stops the data plane, handing its sockets over to the next one.
    pub(crate) async fn stop(self) {
        self.network.data_plane.stop().await;
    }
}

impl fmt::Debug for Standby {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Standby").finish_non_exhaustive()
    }
}

async fn drain_workload(mut io: EndpointIo, networks: Vec<NetworkId>) {
    let endpoints = Endpoints {
        networks,
        ..Endpoints::default()
    };
    let mut supervisor = EndpointSupervisor::adopted(endpoints, io.node_network());
    supervisor.drain(clock::instant());

    let mut wait = None;
    while !supervisor.is_drained() {
        while let Some(output) = supervisor.poll_output() {
            match output {
                EndpointOutput::Publish { phase, networks } => io.publish(phase, &networks, None),
                EndpointOutput::Await(condition) => {
                    wait = Some(io.wait_for(condition, supervisor.networks()));
                }
            }
        }

        tokio::select! {
            reached = complete(&mut wait) => supervisor.handle_reached(clock::instant(), &reached),
            () = until(supervisor.poll_timeout()) => supervisor.handle_timeout(clock::instant()),
        }
    }
}

/// Covers finding the peers and waiting for their confirmations.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
