//! How this node reaches the managers.

use std::{net::SocketAddr, sync::Arc};

use swarm_diagnosis::findings::leader_contact::LeaderContact;
use swarm_io::{Lock, Publisher, Subscriber};

use crate::{
    credentials::Credentials,
    rpc::{
        EnrollmentError, enrollment,
        messages::{Hello, RenewRequest},
    },
    security::{NodeIdentity, NodeKey},
    worker::seen_history::SeenHistory,
};

/// The managers' addresses, and the credentials that this node presents to them.
pub(crate) struct ManagerAccess {
    addresses: Publisher<Vec<SocketAddr>>,
    /// Addresses for the session to try next.
    suggested: Lock<Vec<SocketAddr>>,
    credentials: Publisher<Credentials>,
    /// Whether the managers have removed the node from the swarm.
    removed: Publisher<bool>,
    pub(in crate::worker) contact: Arc<LeaderContact>,
    pub(in crate::worker) history: Arc<SeenHistory>,
}

/// Why the node could not renew its certificate.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RenewError {
    #[error("no manager address is known")]
    NoManager,
    #[error("this node was removed from the swarm")]
    Removed,
    #[error("manager {addr}: {source}")]
    Manager {
        addr: SocketAddr,
        source: Box<EnrollmentError>,
    },
}

impl RenewError {
    fn is_refusal(&self) -> bool {
        let Self::Manager { source, .. } = self else {
            return false;
        };
        matches!(**source, EnrollmentError::Refused { .. })
    }
}

impl ManagerAccess {
    pub(in crate::worker) fn new(
        addresses: Vec<SocketAddr>,
        credentials: Credentials,
        history: SeenHistory,
    ) -> Self {
        Self {
            addresses: Publisher::new(addresses),
            suggested: Lock::default(),
            credentials: Publisher::new(credentials),
            removed: Publisher::new(false),
            contact: Arc::default(),
            history: Arc::new(history),
        }
    }

    pub(in crate::worker) fn addresses(&self) -> Vec<SocketAddr> {
        self.addresses.get()
    }

    pub(in crate::worker) fn set_addresses(&self, addresses: Vec<SocketAddr>) {
        self.addresses.set(addresses);
        self.suggest(Vec::new());
    }

    pub(in crate::worker) fn suggest(&self, addresses: Vec<SocketAddr>) {
        *self.suggested.lock() = addresses;
    }

    pub(super) fn next_suggestion(&self) -> Option<SocketAddr> {
        self.suggested.lock().pop()
    }

    /// Remembers a manager that the session has discovered. A node with an expired certificate receives no
    /// assignment, so this is how it learns where to renew.
    pub(in crate::worker) fn add_address(&self, manager: SocketAddr) {
        self.addresses.update(|addresses| {
            if !addresses.contains(&manager) {
                addresses.insert(0, manager);
            }
        });
    }

    /// Records that a manager has said that this node was removed. That is final.
    pub(in crate::worker) fn note_removal(&self) {
        self.removed.set(true);
    }

    pub(in crate::worker) fn watch_removed(&self) -> Subscriber<bool> {
        self.removed.subscribe()
    }

    pub(crate) fn credentials(&self) -> Credentials {
        self.credentials.get()
    }

    /// Waits for this node's issuer or trust root to change. The baseline is taken at the call, not at the
    /// first poll.
    pub(in crate::worker) fn authority_changed(&self) -> impl Future<Output = ()> + use<> {
        let present = self.credentials().identity.tls_info();
        let mut credentials = self.credentials.subscribe();
        async move {
            credentials
                .wait_until(|credentials| credentials.identity.tls_info() != present)
                .await;
        }
    }

    /// Replaces the certificate for later connections.
    pub(crate) fn set_credentials(&self, credentials: Credentials) {
        self.credentials.set(credentials);
    }

    /// Requests a certificate for a new key from each manager in turn. Returns it with the address
    /// of the manager that issued it.
    pub(crate) async fn renew_certificate(&self) -> Result<(NodeIdentity, SocketAddr), RenewError> {
        let renewed = self.request_certificate().await;
        let failure = renewed.as_ref().err().map(ToString::to_string);
        self.contact.set_renewal_failure(failure);
        renewed
    }

    async fn request_certificate(&self) -> Result<(NodeIdentity, SocketAddr), RenewError> {
        let present = self.credentials();
        let mut last_error = RenewError::NoManager;

        for addr in self.addresses() {
            let renewed = async {
                let key = NodeKey::generate()?;
                let csr_pem = key.csr()?;
                let hello = Hello::RenewCertificate(RenewRequest { csr_pem });
                let connection = present.dial(addr, &hello).await?;
                enrollment::receive_renewed(connection, &present.identity, &key).await
            };
            match renewed.await {
                Ok(identity) => return Ok((identity, addr)),
                Err(EnrollmentError::Removed) => return Err(RenewError::Removed),
                // One manager's reason says more than another one's silence.
                Err(EnrollmentError::Dial(_)) if last_error.is_refusal() => {}
                Err(error) => {
                    let source = Box::new(error);
                    last_error = RenewError::Manager { addr, source };
                }
            }
        }

        Err(last_error)
    }
}
