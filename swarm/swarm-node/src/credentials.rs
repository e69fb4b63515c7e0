//! The node's current certificate and the TLS configurations built from it.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use rustls::{ClientConfig, ServerConfig};
use swarm_io::addresses::NodeAddresses;
use swarm_state::{NodeId, Version};

use crate::{
    epoch::KnownEpoch,
    rpc::{
        Connection, DialError,
        greeting::{Greeting, Opening, Refusal, Welcome},
        messages::Hello,
    },
    security::{NodeIdentity, TlsError, tls},
};

/// Everything this node presents to its peers: its certificate and key, its addresses and its epoch.
#[derive(Clone, Debug)]
pub(crate) struct Credentials {
    pub(crate) identity: Arc<NodeIdentity>,
    pub(crate) addresses: NodeAddresses,
    pub(crate) epoch: Arc<KnownEpoch>,
    client: Arc<ClientConfig>,
    #[cfg_attr(
        not(feature = "manager"),
        expect(dead_code, reason = "only managers listen")
    )]
    pub(crate) server: Arc<ServerConfig>,
}

/// Timeout for connecting to a manager, including the TLS handshake.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

impl Credentials {
    pub(crate) fn new(
        identity: NodeIdentity,
        addresses: NodeAddresses,
        epoch: Arc<KnownEpoch>,
    ) -> Result<Self, TlsError> {
        let client = tls::client_config(&identity)?;
        let server = tls::server_config(&identity)?;
        Ok(Self {
            identity: Arc::new(identity),
            addresses,
            epoch,
            client,
            server,
        })
    }

    /// Returns a copy that uses a new certificate.
    pub(crate) fn with_identity(&self, identity: NodeIdentity) -> Result<Self, TlsError> {
        Self::new(identity, self.addresses, Arc::clone(&self.epoch))
    }

    /// Returns the id of the manager at `addr`, if it responds and belongs to the current epoch.
    pub(crate) async fn identify(&self, addr: SocketAddr) -> Option<NodeId> {
        let connection = self.dial(addr, &Hello::Greet).await.ok()?;
        Some(connection.peer()?.node_id)
    }

    /// Connects to a manager and states the purpose of the connection. The epoch is checked here, so that no
    /// caller can end up following a manager from an older one.
    pub(crate) async fn dial(
        &self,
        addr: SocketAddr,
        hello: &Hello,
    ) -> Result<Connection, DialError> {
        let target = self.addresses.target(addr);
        let mut connection =
            Connection::dial(target, self.client.clone(), tls::SERVER_NAME, DIAL_TIMEOUT).await?;

        let greeting = Greeting {
            epoch: self.epoch.proven(),
            addr: self.addresses.manager_addr(),
            version: Version::current(),
        };
        let opening = Opening {
            hello: hello.clone(),
            greeting: Some(greeting),
        };

        // If the send fails, so does the `recv` below, and that error carries the manager's reason.
        let _ = connection.send(&opening).await;
        let welcome: Welcome = connection
            .recv(DIAL_TIMEOUT)
            .await
            .map_err(|source| DialError::Unanswered { addr, source })?;

        // Do this before looking at a refusal, because a manager that rejects us may still know of a newer epoch.
        self.epoch.learn(welcome.epoch).await;

        match welcome.refusal {
            Some(Refusal::Version(error)) => Err(DialError::Version(error)),
            Some(Refusal::Duplicate) => Err(DialError::Duplicate { addr }),
            None if welcome.epoch.epoch == self.epoch.epoch() => Ok(connection),
            Some(Refusal::Replaced) | None => Err(DialError::FormerManager { addr }),
        }
    }
}
