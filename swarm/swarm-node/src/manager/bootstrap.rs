//! Starts the first manager of a new swarm, and writes the swarm's keys and settings into its log.

use std::{sync::Arc, time::Duration};

use overlay_raft::tokio::Start;
use swarm_state::{
    ClusterId, NetworkId, NewNode, NodeId, Operation, RequestError,
    object::{Cluster, GossipKey, JoinTokens, KeyBytes, StoredCa},
    spec::{Availability, NodeRole},
};

use super::{DEFAULT_SUBNET_SIZE, Manager, MemberContext, raft_group, registration::RaftMember};
use crate::{
    clock,
    config::{InitRequest, NodeConfig},
    credentials::Credentials,
    errors::{internal, invalid_argument},
    launch::{Launch, read_networks},
    security::{CertRole, JoinToken, NodeCertificate, NodeIdentity, NodeKey, RootCa, Validity},
    state_file::StateFile,
};

/// The standard VXLAN port (RFC 7348).
const DEFAULT_DATA_PATH_PORT: u16 = overlay_core::VXLAN_PORT;

/// Checks both `port`, which the kernel's VXLAN devices use, and `port + 1`, which the user-space data plane uses.
pub(crate) fn check_data_path_port(config: &NodeConfig, port: u16) -> Result<(), RequestError> {
    let port = if port == 0 {
        DEFAULT_DATA_PATH_PORT
    } else {
        port
    };

    let gossip = config.gossip_port;
    if port == u16::MAX || port == gossip || port + 1 == gossip {
        return Err(invalid_argument(format!(
            "data path port {port} is not possible: this port and the next one must be free, and \
             the gossip uses {gossip}"
        )));
    }
    Ok(())
}

pub(crate) async fn create_swarm(
    launch: &Launch,
    request: &InitRequest,
    state: &mut StateFile,
    availability: Availability,
) -> Result<(Credentials, Arc<Manager>), RequestError> {
    let config = &launch.config;
    let networks = read_networks(state.worker_config(config)).await?;

    let node = NodeId::from_random(clock::random());
    let cluster_id = ClusterId::from_random(clock::random());
    let lifetime = request.spec.certificate_lifetime();
    let (root, identity) = create_certificates(node, cluster_id, lifetime).map_err(internal)?;
    let credentials = state.credentials(config, identity).await?;

    let member = RaftMember::new(state)?;
    state.raft_id = Some(member.id.get());
    let context = MemberContext {
        node,
        addr: member.addr,
    };
    let start = Start::Bootstrap {
        context: context.to_bytes(),
    };

    let listener = raft_group::listen(&credentials, state).await?;
    let manager = raft_group::start(launch, &credentials, listener, member, start, None)
        .await
        .map_err(raft_group::log_error)?;

    let cluster = cluster(request, cluster_id, &root);
    let first = NewNode {
        id: node,
        role: NodeRole::Manager,
        availability,
        hostname: config.hostname.clone(),
        addr: Some(state.addresses.control.advertised),
        networks: Box::new(networks),
    };

    // On failure, wait for the manager to close its port and its log, which the caller is about to delete.
    if let Err(error) = store_cluster(&manager, cluster, first, member).await {
        manager.stop().await;
        return Err(error);
    }

    Ok((credentials, manager))
}

/// Writes the cluster and its first node into the new log.
async fn store_cluster(
    manager: &Manager,
    cluster: Cluster,
    node: NewNode,
    member: RaftMember,
) -> Result<(), RequestError> {
    let ingress = NetworkId::from_random(clock::random());
    let set_manager = member.set_manager(node.id);
    let init_cluster = Operation::InitCluster {
        cluster: Box::new(cluster),
        node,
        ingress,
    };

    manager.read(|state| state.check_limits(&init_cluster))?;
    manager.propose(init_cluster).await?;
    manager.propose(set_manager).await?;
    Ok(())
}

/// Returns `original` with a new id, CA, tokens and gossip keys, for a rehearsal.
pub(crate) fn stand_in(original: &Cluster) -> Result<Cluster, RequestError> {
    let request = InitRequest {
        spec: original.spec.clone(),
        ..InitRequest::default()
    };
    let root = RootCa::generate().map_err(internal)?;
    Ok(cluster(
        &request,
        ClusterId::from_random(clock::random()),
        &root,
    ))
}

fn cluster(request: &InitRequest, id: ClusterId, root: &RootCa) -> Cluster {
    let subnet_size = match request.subnet_size {
        0 => DEFAULT_SUBNET_SIZE,
        size => size,
    };
    let data_path_port = match request.data_path_port {
        0 => DEFAULT_DATA_PATH_PORT,
        port => port,
    };
    let is_locked = request.spec.encryption_config.auto_lock_managers;
    let unlock_key = is_locked.then(|| KeyBytes(clock::random::<32>().to_vec()));

    Cluster {
        spec: request.spec.clone(),
        root_ca: StoredCa {
            certificate: root.cert_pem().to_owned(),
            key: root.key_pem(),
            forced_rotation: request.spec.ca_config.force_rotate,
            ..StoredCa::default()
        },
        tokens: JoinTokens {
            worker: JoinToken::generate(root.cert_pem()).to_string(),
            manager: JoinToken::generate(root.cert_pem()).to_string(),
        },
        default_pools: request.default_pools.clone(),
        subnet_size,
        data_path_port,
        gossip_keys: vec![GossipKey(clock::random())],
        unlock_key,
        ..Cluster::new(id)
    }
}

fn create_certificates(
    node_id: NodeId,
    cluster_id: ClusterId,
    lifetime: Duration,
) -> Result<(RootCa, NodeIdentity), Box<dyn std::error::Error>> {
    let now = clock::system_now();
    let root = RootCa::generate()?;

    let key = NodeKey::generate()?;
    let subject = NodeCertificate {
        node_id,
        role: CertRole::Manager,
        cluster_id,
        generation: 0,
    };
    let cert_pem = root.sign_csr(&key.csr()?, &subject, Validity::new(now, lifetime))?;
    let identity = NodeIdentity::new(root.cert_pem(), cert_pem, key.pem())?;
    Ok((root, identity))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_data_path_port_must_not_conflict_with_the_gossip_port() {
        let config = NodeConfig::new("/nonexistent");
        for port in [0, 4789, 7947, 49151] {
            assert!(check_data_path_port(&config, port).is_ok(), "{port}");
        }
        for port in [7945, 7946, u16::MAX] {
            assert!(check_data_path_port(&config, port).is_err(), "{port}");
        }
    }
}
