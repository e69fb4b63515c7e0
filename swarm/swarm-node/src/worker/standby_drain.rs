//! Drains the workloads of a node that has no worker, before its host shuts down.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use swarm_state::{
    NetworkId,
    worker::{EndpointOutput, EndpointSupervisor, Endpoints},
};
use tokio::{sync::mpsc, time::timeout};

use super::{
    Standby,
    cluster::ClusterWatch,
    network::{
        endpoint_io::{EndpointIo, PeerWait, complete, until},
        gossip,
    },
};
use crate::clock;

impl Standby {
    /// Takes all workloads out of the other nodes' load balancers, because the host is shutting down.
    /// That only needs gossip, whose keys are in the saved assignment.
    pub(crate) async fn drain(&self) {
        let mut workloads = gossip::networks_by_workload(&self.assignment);
        let adopted = self.network.workloads();
        workloads.retain(|id, _| adopted.contains(id));
        if workloads.is_empty() {
            return;
        }

        let (cluster, publishers) = ClusterWatch::new(Some(Arc::clone(&self.assignment)));
        let drain = async {
            cluster.wait_for_gossip().await;
            let drains = workloads.into_iter().map(|(id, networks)| {
                let io = EndpointIo::new(&cluster, &self.network, id, PeerWait::Limited);
                drain_workload(io, networks)
            });
            join_all(drains).await;
        };

        // Gossip has to run alongside the drain. Without a worker, nothing handles the peers' port probes.
        let (ignored_probes, _) = mpsc::channel(1);
        let network = Arc::clone(&self.network);
        let is_drained = tokio::select! {
            () = gossip::run(cluster.clone(), publishers.gossip, network, ignored_probes, Arc::default()) => false,
            drained = timeout(DRAIN_TIMEOUT, drain) => drained.is_ok(),
        };
        if !is_drained {
            tracing::warn!("some nodes may still send connections to this node's workloads");
        }

        if let Some(agent) = cluster.gossip() {
            agent.shutdown().await;
        }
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
