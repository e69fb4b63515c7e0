//! Backups: the state of the swarm, with which one of its managers starts again, on any computer.
//!
//! ```text
//!   one line of JSON: format, time, node, addresses, digest of the rest
//!   the snapshot of the Raft log: the state with all keys and secrets, and the members of the group
//! ```
//!
//! The restored manager has the id of the one that made the backup, so its labels and tasks stay
//! the same. It gets a new certificate, because the former one can be expired. The other managers
//! become workers, as with `--force-new-cluster`.

use overlay_raft::{Snapshot, StateMachine as _};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use swarm_state::{NodeId, RequestError, Timestamp, object::Cluster};

use super::{
    Membership, Node, advertise,
    errors::{internal, invalid_argument},
    force_new_cluster::{sole_member, with_addresses},
    manager::open_log,
    run_to_completion,
    state_file::{StateFile, delete_incomplete, delete_membership, identity_dir},
};
use crate::{
    clock,
    config::{InitRequest, NodeConfig},
    manager::{ReplicatedState, issue_certificate},
    security::{CertRole, NodeIdentity, NodeKey, store},
};

/// The first line of a backup.
#[derive(Debug, Deserialize, Serialize)]
struct Header {
    format: u32,
    created_at: Timestamp,
    node: NodeId,
    /// The node's file in the data directory.
    membership: StateFile,
    /// The digest of the snapshot in hexadecimal digits.
    sha256: String,
}

const FORMAT: u32 = 1;

impl Node {
    /// Makes a backup of the swarm for [`restore`](Self::restore). It contains everything that was
    /// confirmed before the call, including all secrets and the key of the certificate authority.
    ///
    /// # Errors
    /// This node is not a manager, or there is no majority of managers.
    pub async fn backup(&self) -> Result<Vec<u8>, RequestError> {
        let manager = self.manager()?;
        manager.read_barrier().await?;
        let snapshot = manager.raft.snapshot().await.map_err(internal)?.to_bytes();
        let membership = StateFile::load(&self.inner.config.data_dir).map_err(internal)?;
        let header = Header {
            format: FORMAT,
            created_at: clock::now(),
            node: manager.node,
            membership: membership
                .ok_or_else(|| internal("node.json is missing in the data directory"))?,
            sha256: sha256(&snapshot),
        };
        let mut backup = serde_json::to_vec(&header).map_err(internal)?;
        backup.push(b'\n');
        backup.extend_from_slice(&snapshot);
        Ok(backup)
    }

    /// Continues the swarm of a backup, with this node as its only manager. `advertise_addr` is an
    /// address or interface of this host; empty: the address in the backup, or else the host's only
    /// address.
    ///
    /// # Errors
    /// This node is in a swarm, the backup is damaged, or the host has no such address.
    pub async fn restore(
        &self,
        backup: Vec<u8>,
        advertise_addr: String,
    ) -> Result<NodeId, RequestError> {
        let node = self.clone();
        run_to_completion(async move {
            let _transition = node.begin_transition().await?;
            node.check_not_in_swarm()?;
            let (header, snapshot) = parse(&backup)?;
            let config = &node.inner.config;
            let state = if advertise_addr.is_empty() {
                advertise::on_this_host(&header.membership)?
            } else {
                let request = InitRequest {
                    advertise_addr,
                    ..InitRequest::default()
                };
                with_addresses(config, header.membership, &request)?
            };
            delete_incomplete(&config.data_dir)?;
            let restored = match store_membership(config, header.node, &state, snapshot) {
                Ok(()) => {
                    node.resume().await;
                    node.lead_alone().await
                }
                Err(error) => Err(error),
            };
            if restored.is_err() {
                if let Membership::Active(active) = node.membership() {
                    active.remove().await;
                }
                delete_membership(&config.data_dir);
                node.set_membership(Membership::Inactive);
            }
            restored
        })
        .await
    }
}

/// Checks a backup before anything is changed.
fn parse(backup: &[u8]) -> Result<(Header, Snapshot), RequestError> {
    let end = backup.iter().position(|byte| *byte == b'\n');
    let (header, snapshot) = end
        .and_then(|end| backup.split_at_checked(end + 1))
        .ok_or_else(not_a_backup)?;
    let header: Header = serde_json::from_slice(header).map_err(|_| not_a_backup())?;
    if header.format != FORMAT {
        let format = header.format;
        return Err(invalid_argument(format!(
            "the backup has format {format}, but this version requires format {FORMAT}"
        )));
    }
    if header.sha256 != sha256(snapshot) {
        return Err(invalid_argument(
            "the backup is damaged: its digest is wrong",
        ));
    }
    let snapshot = Snapshot::from_bytes(snapshot.to_vec().into()).map_err(internal)?;
    Ok((header, snapshot))
}

fn not_a_backup() -> RequestError {
    invalid_argument("this is not a backup of a swarm")
}

/// Writes what [`Node::start`] continues with.
fn store_membership(
    config: &NodeConfig,
    node: NodeId,
    state: &StateFile,
    snapshot: Snapshot,
) -> Result<(), RequestError> {
    let mut replayed = ReplicatedState::detached();
    replayed.restore(&snapshot.data).map_err(internal)?;
    let cluster = replayed
        .state()
        .cluster()
        .ok_or_else(|| internal("the backup contains no cluster"))?;
    let identity = create_identity(cluster, node).map_err(internal)?;
    store::save(&identity_dir(&config.data_dir), &identity).map_err(internal)?;
    let (_, mut log) = open_log(&config.data_dir, None).map_err(internal)?;
    let sole_member = sole_member(node, state)?;
    sole_member
        .restore(snapshot, &mut log, ReplicatedState::detached())
        .map_err(internal)?;
    state.save(&config.data_dir).map_err(internal)
}

fn create_identity(
    cluster: &Cluster,
    node: NodeId,
) -> Result<NodeIdentity, Box<dyn std::error::Error>> {
    let key = NodeKey::generate()?;
    let issued = issue_certificate(cluster, node, CertRole::Manager, &key.csr()?)?;
    Ok(NodeIdentity::new(
        issued.ca_pem,
        issued.cert_pem,
        key.pem(),
    )?)
}

fn sha256(bytes: &[u8]) -> String {
    digest(&SHA256, bytes)
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}
