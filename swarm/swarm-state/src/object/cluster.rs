//! Cluster-wide settings, keys and tokens.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};

use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};

use super::{Epoch, KeyBytes, Meta};
use crate::spec::{SwarmSpec, is_default};
use crate::{ClusterId, ClusterVersion, NodeId, Version};

/// The cluster object, of which each state has one.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Cluster {
    /// The cluster's id.
    pub id: ClusterId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The version whose features the swarm may use. It starts as that of the first manager.
    pub version: ClusterVersion,
    /// The cluster's specification, with defaults.
    pub spec: SwarmSpec,
    /// The certificate authority of its nodes.
    pub root_ca: StoredCa,
    /// The tokens with which nodes join.
    pub tokens: JoinTokens,
    /// The pools that subnets are allocated from. If empty, 10.0.0.0/8 is used.
    pub default_pools: Vec<IpNet>,
    /// The prefix length of those subnets. Defaults to 24, as in Docker.
    pub subnet_size: u8,
    /// The UDP port for VXLAN. Defaults to 4789, as in Docker.
    pub data_path_port: u16,
    /// The gossip encryption keys. Nodes encrypt with the first and accept all of them. Without any,
    /// gossip is unencrypted.
    pub gossip_keys: Vec<GossipKey>,
    /// The key that unlocks restarted managers, if
    /// [`EncryptionConfig::auto_lock_managers`](crate::spec::EncryptionConfig) is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unlock_key: Option<KeyBytes>,
    /// The epoch of its managers.
    #[serde(default, skip_serializing_if = "is_default")]
    pub epoch: Epoch,
    /// The addresses of managers from previous epochs that may not have heard of the current one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub replaced_managers: BTreeSet<SocketAddr>,
}

impl Cluster {
    /// The pool from which subnets are allocated first if `default_pools` is empty. As in Docker.
    pub const DEFAULT_POOL: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 8);

    /// Creates a cluster with Docker's defaults, but without a certificate authority, tokens or keys.
    pub fn new(id: ClusterId) -> Self {
        Self {
            id,
            meta: Meta::default(),
            version: Version::current().into(),
            spec: SwarmSpec::default().with_defaults(),
            root_ca: StoredCa::default(),
            tokens: JoinTokens::default(),
            default_pools: Vec::new(),
            subnet_size: 24,
            data_path_port: 4789,
            gossip_keys: Vec::new(),
            unlock_key: None,
            epoch: Epoch::default(),
            replaced_managers: BTreeSet::new(),
        }
    }

    /// Whether the operator has requested a new certificate authority that has yet to be created.
    pub fn needs_new_root(&self) -> bool {
        self.spec.ca_config.force_rotate != self.root_ca.issuer().forced_rotation
    }

    /// Whether the certificate authority is being replaced.
    pub fn is_rotating_root(&self) -> bool {
        self.root_ca.successor.is_some() || self.needs_new_root()
    }
}

/// The cluster's certificate authority. The `Debug` output omits the key.
///
/// Rotation takes two steps. First a successor is created and issues all new certificates, while nodes
/// still trust the current authority. Once every node has such a certificate, the successor takes over.
#[derive(Clone, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct StoredCa {
    /// The self-signed certificate in PEM.
    pub certificate: String,
    /// The private key in PEM.
    pub key: String,
    /// A PEM certificate for the same key, signed by the previous authority, so that nodes which trust
    /// only that one still accept the new certificates. Empty for the first authority.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cross_signed: String,
    /// The value of [`CaConfig::force_rotate`](crate::spec::CaConfig::force_rotate) for which this
    /// authority was created.
    pub forced_rotation: u64,
    /// Nodes that were managers and so may have a copy of the key.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub former_managers: BTreeSet<NodeId>,
    /// The authority that will replace this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<Box<Self>>,
}

impl StoredCa {
    /// The authority that issues new certificates to nodes.
    pub fn issuer(&self) -> &Self {
        self.successor.as_deref().unwrap_or(self)
    }

    /// Records whether a node is a former manager, which may still have a copy of the CA's key.
    pub(crate) fn set_former_manager(&mut self, node: NodeId, is_former: bool) {
        if is_former {
            self.former_managers.insert(node);
        } else {
            self.former_managers.remove(&node);
        }
        if let Some(successor) = &mut self.successor {
            successor.set_former_manager(node, is_former);
        }
    }
}

impl fmt::Debug for StoredCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoredCa")
            .field("certificate", &self.certificate)
            .field("successor", &self.successor)
            .finish_non_exhaustive()
    }
}

/// The join tokens (`SWMTKN-1-…`) for both roles. The `Debug` output omits them.
#[derive(Clone, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct JoinTokens {
    /// For new workers.
    pub worker: String,
    /// For new managers.
    pub manager: String,
}

impl fmt::Debug for JoinTokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinTokens").finish_non_exhaustive()
    }
}

/// A gossip encryption key. The `Debug` output omits it.
#[derive(Clone, Copy, Eq, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct GossipKey(pub [u8; 16]);

impl fmt::Debug for GossipKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GossipKey(..)")
    }
}
