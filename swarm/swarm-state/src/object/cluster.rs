//! The cluster.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};

use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};

use super::{Epoch, KeyBytes, Meta};
use crate::spec::{SwarmSpec, is_default};
use crate::{ClusterId, NodeId};

/// The cluster: one per state.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Cluster {
    /// Its id.
    pub id: ClusterId,
    /// Version and times.
    pub meta: Meta,
    /// Its specification, with defaults.
    pub spec: SwarmSpec,
    /// The certificate authority of its nodes.
    pub root_ca: RootCa,
    /// The tokens with which nodes join.
    pub tokens: JoinTokens,
    /// The pools for subnets of networks; empty: 10.0.0.0/8.
    pub default_pools: Vec<IpNet>,
    /// Prefix length of those subnets. 24, as Docker.
    pub subnet_size: u8,
    /// UDP port of VXLAN. 4789, as Docker.
    pub data_path_port: u16,
    /// The keys of the gossip. Nodes use the first one and accept all; empty: no encryption.
    pub gossip_keys: Vec<GossipKey>,
    /// The key that unlocks restarted managers, if
    /// [`EncryptionConfig::auto_lock_managers`](crate::spec::EncryptionConfig) is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unlock_key: Option<KeyBytes>,
    /// The epoch of its managers.
    #[serde(default, skip_serializing_if = "is_default")]
    pub epoch: Epoch,
    /// The addresses of managers of earlier epochs that may not know this one yet.
    #[serde(default, skip_serializing_if = "is_default")]
    pub replaced_managers: BTreeSet<SocketAddr>,
}

impl Cluster {
    /// The pool from which subnets are allocated first if `default_pools` is empty. As in Docker.
    pub const DEFAULT_POOL: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 8);

    /// A cluster with Docker's defaults and without certificate authority, tokens and keys.
    pub fn new(id: ClusterId) -> Self {
        Self {
            id,
            meta: Meta::default(),
            spec: SwarmSpec::default().with_defaults(),
            root_ca: RootCa::default(),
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

    /// Whether the operator has requested another certificate authority, which does not exist yet.
    pub fn needs_new_root(&self) -> bool {
        self.spec.ca_config.force_rotate != self.root_ca.issuer().forced_rotation
    }

    /// Whether the certificate authority is being replaced.
    pub fn is_rotating_root(&self) -> bool {
        self.root_ca.successor.is_some() || self.needs_new_root()
    }
}

/// The cluster's certificate authority. Its `Debug` hides the key.
///
/// It is replaced in two steps. While it has a successor, nodes trust this authority, and the
/// successor issues their certificates. When all nodes have such a certificate, the successor takes
/// its place.
#[derive(Clone, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct RootCa {
    /// The self-signed certificate in PEM.
    pub certificate: String,
    /// The private key in PEM.
    pub key: String,
    /// A certificate in PEM that the previous authority has issued for the same key; empty for the
    /// first authority. With it, nodes that trust only the previous authority accept certificates
    /// of this one.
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

impl RootCa {
    /// The authority that issues new certificates to nodes.
    pub fn issuer(&self) -> &Self {
        self.successor.as_deref().unwrap_or(self)
    }

    /// Records whether a node has a copy of the keys without being a manager.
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

impl fmt::Debug for RootCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RootCa")
            .field("certificate", &self.certificate)
            .field("successor", &self.successor)
            .finish_non_exhaustive()
    }
}

/// The join tokens `SWMTKN-1-…`, one per role. Its `Debug` hides them.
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

/// A key of the gossip. Its `Debug` hides it.
#[derive(Clone, Copy, Eq, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct GossipKey(pub [u8; 16]);

impl fmt::Debug for GossipKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GossipKey(..)")
    }
}
