//! The node's present certificate with the TLS configurations that use it.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use rustls::{ClientConfig, ServerConfig};
use swarm_state::{NodeId, Version};

use crate::{
    addresses::NodeAddresses,
    epoch::KnownEpoch,
    rpc::{
        Connection, DialError,
        greeting::{Greeting, Opening, Refusal, Welcome},
        messages::Hello,
    },
    security::{NodeIdentity, TlsError, tls},
};

/// Certificate and key of this node, with its TLS configurations, and the addresses with which it
/// appears to other nodes.
#[derive(Clone, Debug)]
pub(crate) struct Credentials {
    pub(crate) identity: Arc<NodeIdentity>,
    pub(crate) addresses: NodeAddresses,
    pub(crate) epoch: Arc<KnownEpoch>,
    client: Arc<ClientConfig>,
    pub(crate) server: Arc<ServerConfig>,
}

/// Time for a connection to a manager, including the handshake.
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

    /// The same node with another certificate.
    pub(crate) fn with_identity(&self, identity: NodeIdentity) -> Result<Self, TlsError> {
        Self::new(identity, self.addresses, Arc::clone(&self.epoch))
    }

    /// The manager of the present epoch that answers at this address.
    pub(crate) async fn identify(&self, addr: SocketAddr) -> Option<NodeId> {
        let connection = self.dial(addr, &Hello::Greet).await.ok()?;
        Some(connection.peer()?.node_id)
    }

    /// Connects to a manager and sends the purpose of the connection. Fails if the manager belongs
    /// to an earlier epoch than this node knows, so no caller can obey a former manager.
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

        // After an error `recv` fails too, and has the reason of the manager.
        let _ = connection.send(&opening).await;
        let welcome: Welcome = connection
            .recv(DIAL_TIMEOUT)
            .await
            .map_err(|source| DialError::Unanswered { addr, source })?;
        self.epoch.learn(welcome.epoch).await;

        match welcome.refusal {
            Some(Refusal::Version(error)) => Err(DialError::Version(error)),
            Some(Refusal::Duplicate) => Err(DialError::Duplicate { addr }),
            None if welcome.epoch.epoch == self.epoch.epoch() => Ok(connection),
            Some(Refusal::Replaced) | None => Err(DialError::FormerManager { addr }),
        }
    }
}
