//! The cluster: its creation, settings, certificate authority and gossip keys.

use std::hash::Hasher as _;
use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use overlay_ipam::{Command as IpamCommand, Ipam, IpamError, PoolSpec};

use super::keys::no_random_bytes;
use super::{check_version, failed_precondition, invalid_argument, no_swarm};
use crate::object::{Cluster, GossipKey, JoinTokens, KeyBytes, KeyRotation, Meta, StoredCa};
use crate::spec::{IpamSpec, NetworkSpec, NodeRole, SwarmSpec};
use crate::{
    Change, ClusterId, NetworkId, NewNode, ObjectKind, ReplyValue, RequestError, RequestErrorKind,
    State,
};

impl State {
    pub(super) fn init_cluster(
        &mut self,
        changes: &mut Vec<Change>,
        cluster: &Cluster,
        node: &NewNode,
        ingress: NetworkId,
    ) -> Result<ReplyValue, RequestError> {
        if self.cluster.is_some() {
            let text = "this node already belongs to a cluster";
            let error = RequestError::new(RequestErrorKind::AlreadyInSwarm, text);
            return Err(error.for_docker(
                "This node is already part of a swarm. Use \"docker swarm leave\" to leave this \
                 swarm and join another one.",
            ));
        }

        let mut ipam_config = overlay_ipam::Config::default();
        ipam_config.pools = pools(cluster)?;

        // Build a new state and keep it only if all steps succeed.
        let mut next = Self {
            index: self.index,
            now: self.now,
            cluster: Some(Cluster {
                meta: Meta::new(self.index, self.now, self.leader_clock),
                spec: cluster.spec.clone().with_defaults(),
                ..cluster.clone()
            }),
            gossip_rotation: KeyRotation::idle(self.now),
            ipam: Ipam::new(ipam_config).map_err(invalid_pool)?,
            ..Self::new()
        };
        let mut created = vec![Change::created(ObjectKind::Cluster, cluster.id, "default")];

        // Create the ingress network before the node joins, because joining allocates the node's address in it. The
        // host's networks must be recorded earlier still, so that the ingress subnet avoids them.
        next.set_host_networks(node.id, &node.networks);
        next.create_network(&mut created, ingress, &ingress_spec(), None)
            .map_err(explain_full_pools)?;

        let manager = NewNode {
            role: NodeRole::Manager,
            ..node.clone()
        };
        next.join_node(&mut created, &manager)?;

        *self = next;
        changes.append(&mut created);
        Ok(ReplyValue::Done)
    }

    pub(super) fn update_cluster(
        &mut self,
        changes: &mut Vec<Change>,
        version: u64,
        spec: &SwarmSpec,
        tokens: Option<&JoinTokens>,
        random: Option<&KeyBytes>,
    ) -> Result<ReplyValue, RequestError> {
        let is_locked = spec.encryption_config.auto_lock_managers;
        if is_locked && random.is_none() {
            return Err(no_random_bytes());
        }

        self.change_cluster(changes, Some(version), |cluster| {
            // Keep the existing key if autolock stays enabled, because the operator has written it down.
            if !is_locked {
                cluster.unlock_key = None;
            } else if cluster.unlock_key.is_none() {
                cluster.unlock_key = random.cloned();
            }

            cluster.spec = spec.clone().with_defaults();
            if let Some(tokens) = tokens {
                cluster.tokens = tokens.clone();
            }
        })
    }

    /// Leaves the specification's version alone, so that concurrent user updates don't fail as out of
    /// sequence.
    pub(super) fn rotate_unlock_key(
        &mut self,
        changes: &mut Vec<Change>,
        random: Option<&KeyBytes>,
    ) -> Result<ReplyValue, RequestError> {
        let cluster = self.cluster.as_mut().ok_or_else(no_swarm)?;
        if cluster.unlock_key.is_none() {
            let text = "managers are not locked: there is no unlock key";
            return Err(failed_precondition(text));
        }

        cluster.unlock_key = Some(random.cloned().ok_or_else(no_random_bytes)?);
        cluster.meta.update(self.index, self.now, self.leader_clock);
        changes.push(Change::updated(
            ObjectKind::Cluster,
            cluster.id,
            &cluster.spec.name,
        ));
        Ok(ReplyValue::Done)
    }

    pub(super) fn set_gossip_keys(
        &mut self,
        changes: &mut Vec<Change>,
        keys: &[GossipKey],
    ) -> Result<ReplyValue, RequestError> {
        self.change_cluster(changes, None, |cluster| cluster.gossip_keys = keys.to_vec())?;
        self.gossip_rotation = KeyRotation::idle(self.now);
        Ok(ReplyValue::Done)
    }

    pub(super) fn start_root_rotation(
        &mut self,
        changes: &mut Vec<Change>,
        successor: &StoredCa,
    ) -> ReplyValue {
        if let Some(cluster) = &mut self.cluster {
            cluster.root_ca.successor = Some(Box::new(successor.clone()));
            cluster.meta.update(self.index, self.now, self.leader_clock);
            changes.push(Change::updated(
                ObjectKind::Cluster,
                cluster.id,
                &cluster.spec.name,
            ));
        }
        ReplyValue::Done
    }

    pub(super) fn finish_root_rotation(
        &mut self,
        changes: &mut Vec<Change>,
        certificate: &str,
        tokens: &JoinTokens,
    ) -> Result<ReplyValue, RequestError> {
        let cluster = self.cluster.as_ref().ok_or_else(no_swarm)?;
        let successor = match &cluster.root_ca.successor {
            Some(successor) if successor.certificate == certificate => successor.clone(),
            Some(_) | None => {
                let text = "the certificate authority is not being replaced by this one";
                return Err(failed_precondition(text));
            }
        };

        // Bump the specification's version, so that an update carrying the old tokens is rejected.
        self.change_cluster(changes, None, |cluster| {
            cluster.root_ca = *successor;
            cluster.tokens = tokens.clone();
        })?;

        // Anyone who had the old CA key also had the network and gossip keys, so replace those too.
        self.revoke_keys();
        Ok(ReplyValue::Done)
    }

    /// Applies `edit` and bumps the specification's version. If `version` is given, it must be the current one.
    fn change_cluster(
        &mut self,
        changes: &mut Vec<Change>,
        version: Option<u64>,
        edit: impl FnOnce(&mut Cluster),
    ) -> Result<ReplyValue, RequestError> {
        let cluster = self.cluster.as_mut().ok_or_else(no_swarm)?;
        if let Some(version) = version {
            check_version(version, cluster.meta)?;
        }

        edit(cluster);
        cluster
            .meta
            .update_spec(self.index, self.now, self.leader_clock);
        changes.push(Change::updated(
            ObjectKind::Cluster,
            cluster.id,
            &cluster.spec.name,
        ));
        Ok(ReplyValue::Done)
    }
}

/// The ingress network, which is created with the cluster, as in Docker.
fn ingress_spec() -> NetworkSpec {
    NetworkSpec {
        name: "ingress".to_owned(),
        driver: "overlay".to_owned(),
        scope: "swarm".to_owned(),
        ingress: true,
        ipam: Some(IpamSpec {
            driver: "default".to_owned(),
            ..IpamSpec::default()
        }),
        ..NetworkSpec::default()
    }
}

/// Rewords the error for exhausted pools. A new cluster has no networks yet, so the cause can only be the first node's
/// own routes.
fn explain_full_pools(error: RequestError) -> RequestError {
    if error.kind != RequestErrorKind::ResourceExhausted {
        return error;
    }

    let problem = "this host uses every address of the swarm's pools";
    invalid_argument(format!("{problem}; set `ClusterOptions::address_pool`"))
        .for_docker_rpc(format!("{problem}; give others with --default-addr-pool"))
}

/// The address pools of the cluster ([`DEFAULT_POOLS`] if it names none), and a unique local IPv6 prefix.
fn pools(cluster: &Cluster) -> Result<Vec<PoolSpec>, RequestError> {
    if !(1..=29).contains(&cluster.subnet_size) {
        let text = format!(
            "subnet size must be between 1 and 29: {}",
            cluster.subnet_size
        );
        return Err(invalid_argument(text));
    }

    let mut pools: Vec<PoolSpec> = Vec::new();
    for base in &cluster.default_pools {
        let subnet_len = if base.addr().is_ipv4() {
            cluster.subnet_size
        } else {
            64
        };
        if base.prefix_len() > subnet_len {
            let text = format!("invalid default address pool {base}: longer than /{subnet_len}");
            return Err(invalid_argument(text));
        }

        pools.push(PoolSpec {
            base: base.trunc(),
            subnet_len,
        });
    }

    // Fill in a default pool for each IP version that has none.
    if !pools.iter().any(|pool| pool.base.addr().is_ipv4()) {
        let [first, reserve] = DEFAULT_POOLS.map(|base| PoolSpec {
            base: IpNet::V4(base),
            subnet_len: cluster.subnet_size,
        });
        pools.push(first);
        if reserve.base.prefix_len() <= reserve.subnet_len {
            pools.push(reserve);
        }
    }
    if !pools.iter().any(|pool| pool.base.addr().is_ipv6()) {
        pools.push(PoolSpec {
            base: unique_local(cluster.id),
            subnet_len: 64,
        });
    }

    // Try creating a network in a scratch allocator, so that unusable pools are reported as such rather than as a
    // failure to create the ingress network.
    let mut config = overlay_ipam::Config::default();
    config.pools = pools.clone();
    let network = overlay_ipam::NetworkKey::new("trial");
    let command = IpamCommand::CreateNetwork {
        network,
        subnets: Vec::new(),
    };
    Ipam::new(config)
        .and_then(|trial| trial.check(0, &command))
        .map_err(invalid_pool)?;

    Ok(pools)
}

fn invalid_pool(error: IpamError) -> RequestError {
    invalid_argument(format!("invalid default address pool: {error}"))
}

/// A prefix fdxx:xxxx:xxxx::/48 (RFC 4193). Its global ID is a hash of the cluster's id.
fn unique_local(cluster: ClusterId) -> IpNet {
    let mut hasher = fnv::FnvHasher::default();
    hasher.write(cluster.as_str().as_bytes());
    let [a, b, c, d, e, ..] = hasher.finish().to_be_bytes();
    let addr = Ipv6Addr::from([0xfd, a, b, c, d, e, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    IpNet::V6(Ipv6Net::new_assert(addr, 48))
}

/// Docker's default pool, and a fallback for hosts that use all of it, as in a corporate VPN. Docker's
/// local bridges and the gateway bridge start above the fallback.
const DEFAULT_POOLS: [Ipv4Net; 2] = [
    Cluster::DEFAULT_POOL,
    Ipv4Net::new_assert(Ipv4Addr::new(172, 16, 0, 0), 16),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ipv6_prefix_is_a_unique_local_one() {
        let net = unique_local(ClusterId::from_random([3; 16]));
        let std::net::IpAddr::V6(addr) = net.addr() else {
            panic!("{net}")
        };
        assert_eq!(
            (addr.octets()[0], net.prefix_len(), net.trunc()),
            (0xfd, 48, net)
        );
    }
}
