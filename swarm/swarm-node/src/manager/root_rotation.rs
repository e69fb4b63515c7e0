//! Rotates the swarm's root CA (`docker swarm ca --rotate`). Every step is a Raft log entry, so a new leader
//! can pick up where the old one stopped.
//!
//! ```text
//!   operator: changes ForceRotate
//!   leader:   StartRootRotation   creates a new CA, cross-signed by the current one
//!   nodes:    request certificates from the new CA and report their issuer in a new session
//!   leader:   FinishRootRotation  when all nodes have one: new join tokens, network keys and gossip keys
//!   nodes:    trust only the new CA, and disconnect peers that it has not certified
//! ```
//!
//! During the rotation, nodes with old and new certificates trust each other because every new certificate is
//! sent with the cross-signed one. A node that is down blocks the last step until it is started or removed,
//! since it would be locked out afterwards.

use std::{error::Error, sync::Arc, time::Duration};

use swarm_io::is_new_failure;
use swarm_state::{
    Operation, State,
    object::{Cluster, JoinTokens, StoredCa},
};
use tokio::time::sleep;

use super::raft_member::ManagerCore;
use crate::{
    clock,
    security::{CaError, JoinToken, RootCa, tls_info},
};

/// Minimum interval between checks, which would otherwise run for every log entry.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// Pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Advances a pending rotation whenever this manager is the leader, until the manager stops.
pub(super) async fn run(manager: Arc<ManagerCore>) {
    let mut status = manager.watch_raft();
    loop {
        // Use a read barrier so that we don't repeat a step that a previous leader has committed.
        let has_work = manager.is_leader() && manager.read(is_pending);
        let is_ready = has_work && manager.raft.read_barrier().await.is_ok();
        if is_ready && let Err(error) = take_step(&manager).await {
            if is_new_failure(manager.node, &error) {
                tracing::warn!(%error, "cannot replace the certificate authority; trying again");
            }
            sleep(RETRY_INTERVAL).await;
        }

        if status.try_changed().await.is_err() {
            return;
        }
        sleep(MIN_INTERVAL).await;
    }
}

fn is_pending(state: &State) -> bool {
    state.cluster().is_some_and(Cluster::is_rotating_root)
}

async fn take_step(manager: &ManagerCore) -> Result<(), Box<dyn Error + Send + Sync>> {
    let read = manager.read(|state| Some((state.cluster()?.clone(), all_renewed(state))));
    let Some((cluster, have_all_renewed)) = read else {
        return Ok(());
    };

    let operation = if cluster.needs_new_root() {
        let successor = create_successor(&cluster.root_ca, cluster.spec.ca_config.force_rotate)?;
        tracing::info!(
            "replacing the swarm's certificate authority: all nodes get new certificates"
        );
        Operation::StartRootRotation {
            successor: Box::new(successor),
        }
    } else if have_all_renewed && let Some(successor) = cluster.root_ca.successor {
        tracing::info!(
            "all nodes have new certificates: the old certificate authority is no longer trusted"
        );

        // Join tokens pin the digest of the root certificate, so they have to change with it.
        let tokens = JoinTokens {
            worker: JoinToken::generate(&successor.certificate).to_string(),
            manager: JoinToken::generate(&successor.certificate).to_string(),
        };
        Operation::FinishRootRotation {
            certificate: successor.certificate,
            tokens,
        }
    } else {
        return Ok(());
    };

    let command = operation.at(clock::now());
    let result = manager.propose_as_leader(&command).await?;
    result?;
    Ok(())
}

/// Whether every node has reported a certificate issued by the new CA.
fn all_renewed(state: &State) -> bool {
    let Some(cluster) = state.cluster() else {
        return false;
    };

    let wanted = tls_info("", &cluster.root_ca.issuer().certificate).cert_issuer_public_key;
    state.nodes().values().all(|node| {
        let tls_info = node.description.tls_info.as_ref();
        tls_info.is_some_and(|tls_info| tls_info.cert_issuer_public_key == wanted)
    })
}

fn create_successor(present: &StoredCa, forced_rotation: u64) -> Result<StoredCa, CaError> {
    let new = RootCa::generate()?;
    let cross_signed = RootCa::from_pem(&present.certificate, &present.key)?.cross_sign(&new)?;

    // A node that was offline when the last rotation finished still trusts the previous root, so keep that
    // cross-signed certificate in the chain. Older ones can go, because every node holds a certificate from
    // the current CA.
    let by_former = present
        .cross_signed
        .split_inclusive(END_OF_CERTIFICATE)
        .next()
        .unwrap_or_default();

    Ok(StoredCa {
        certificate: new.cert_pem().to_owned(),
        key: new.key_pem(),
        cross_signed: cross_signed + by_former,
        forced_rotation,
        ..StoredCa::default()
    })
}

const END_OF_CERTIFICATE: &str = "-----END CERTIFICATE-----";

#[cfg(test)]
mod tests {
    use swarm_state::{ClusterId, NodeId};

    use super::*;
    use crate::security::{
        CertRole, NodeCertificate, NodeIdentity, NodeKey, Validity, tls::check_chain,
    };

    #[test]
    fn a_node_that_missed_the_end_of_a_replacement_accepts_the_next_authority() {
        let first = RootCa::generate().unwrap();
        let first = StoredCa {
            certificate: first.cert_pem().into(),
            key: first.key_pem(),
            ..StoredCa::default()
        };
        let second = create_successor(&first, 1).unwrap();
        let third = create_successor(&second, 2).unwrap();
        let fourth = create_successor(&third, 3).unwrap();

        assert!(
            trusts(&first, &second) && trusts(&second, &third),
            "during a replacement"
        );
        assert!(
            trusts(&first, &third) && trusts(&second, &fourth),
            "a node that missed the end of the former one"
        );
        assert!(
            !trusts(&first, &fourth),
            "chains do not grow with each replacement"
        );
        assert!(!trusts(&third, &second));
    }

    #[test]
    fn a_replacement_holds_whatever_the_clock_said_at_the_time() {
        let [old, new] = [(); 2].map(|()| RootCa::generate().unwrap());
        let cross_signed = old.cross_sign(&new).unwrap();
        let (_, pem) = x509_parser::pem::parse_x509_pem(cross_signed.as_bytes()).unwrap();
        let validity = pem.parse_x509().unwrap().validity().clone();

        assert_eq!(validity.not_before.timestamp(), 0);
        assert_eq!(validity.not_after.to_datetime().year(), 9999);
    }

    /// Whether a node with the root certificate of `trusted` accepts a certificate of `issuer`.
    fn trusts(trusted: &StoredCa, issuer: &StoredCa) -> bool {
        let key = NodeKey::generate().unwrap();
        let node = NodeCertificate {
            node_id: NodeId::from_random([1; 16]),
            role: CertRole::Manager,
            cluster_id: ClusterId::from_random([2; 16]),
            generation: 0,
        };
        let validity = Validity::for_node(clock::system_now());

        let ca = RootCa::from_pem(&issuer.certificate, &issuer.key).unwrap();
        let certificate = ca.sign_csr(&key.csr().unwrap(), &node, validity).unwrap();
        let chain = certificate + &issuer.cross_signed;
        let identity = NodeIdentity::new(trusted.certificate.as_str(), chain, key.pem()).unwrap();

        let issuer_key = tls_info("", &issuer.certificate).cert_issuer_public_key;
        assert_eq!(identity.tls_info().cert_issuer_public_key, issuer_key);
        check_chain(&identity).is_ok()
    }
}
