//! The node's current certificate and the TLS configurations built from it.

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Duration};

use futures_util::future::join_all;
use rustls::{ClientConfig, ServerConfig};
use swarm_io::addresses::NodeAddresses;
use swarm_state::{NodeId, Version};
use tokio::time::timeout;

use crate::{
    epoch::Epochs,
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
    pub(crate) epochs: Arc<Epochs>,
    client: Arc<ClientConfig>,
    #[cfg_attr(
        not(feature = "manager"),
        expect(dead_code, reason = "only managers listen")
    )]
    pub(crate) server: Arc<ServerConfig>,
}

/// A manager that has answered a greeting.
pub(crate) struct Greeted {
    pub(crate) addr: SocketAddr,
    pub(crate) node: NodeId,
    pub(crate) welcome: Welcome,
}

/// Timeout for connecting to a manager, including the TLS handshake.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Shorter, because greetings often go to hosts that are lost.
const GREETING_TIMEOUT: Duration = Duration::from_secs(3);

impl Credentials {
    pub(crate) fn new(
        identity: NodeIdentity,
        addresses: NodeAddresses,
        epochs: Arc<Epochs>,
    ) -> Result<Self, TlsError> {
        let client = tls::client_config(&identity)?;
        let server = tls::server_config(&identity)?;
        Ok(Self {
            identity: Arc::new(identity),
            addresses,
            epochs,
            client,
            server,
        })
    }

    /// Returns a copy that uses a new certificate.
    pub(crate) fn with_identity(&self, identity: NodeIdentity) -> Result<Self, TlsError> {
        Self::new(identity, self.addresses, Arc::clone(&self.epochs))
    }

    /// Returns the id of the manager at `addr`, if it responds and belongs to the current epoch.
    pub(crate) async fn identify(&self, addr: SocketAddr) -> Option<NodeId> {
        let connection = self.dial(addr, &Hello::Greet).await.ok()?;
        Some(connection.peer()?.node_id)
    }

    /// Connects to a manager and states the purpose of the connection. The epoch is checked here, so that no
    /// caller can end up following a manager of another one.
    pub(crate) async fn dial(
        &self,
        addr: SocketAddr,
        hello: &Hello,
    ) -> Result<Connection, DialError> {
        let (connection, welcome) = self.open(addr, hello).await?;
        match welcome.refusal {
            Some(Refusal::Version(error)) => Err(DialError::Version(error)),
            Some(Refusal::Duplicate) => Err(DialError::Duplicate { addr }),
            Some(Refusal::OutOfDate) => Err(DialError::OutOfDate { addr }),
            Some(Refusal::Denied(denial)) => Err(DialError::Denied { addr, denial }),
            None if welcome.statement.epoch() == self.epochs.own() => Ok(connection),
            Some(Refusal::OtherEpoch | Refusal::Replaced) | None => {
                self.epochs.greet_later(addr);
                Err(DialError::OtherEpoch { addr })
            }
        }
    }

    /// Greets these addresses at once, and returns the answers of the managers that stay in their epochs.
    pub(crate) async fn greet(&self, addrs: &BTreeSet<SocketAddr>) -> Vec<Greeted> {
        let greetings = addrs.iter().copied().map(|addr| async move {
            let opened = timeout(GREETING_TIMEOUT, self.open(addr, &Hello::Greet)).await;
            let (connection, welcome) = opened.ok()?.ok()?;
            let node = connection.peer()?.node_id;
            (welcome.refusal != Some(Refusal::Replaced)).then_some(Greeted {
                addr,
                node,
                welcome,
            })
        });
        join_all(greetings).await.into_iter().flatten().collect()
    }

    async fn open(
        &self,
        addr: SocketAddr,
        hello: &Hello,
    ) -> Result<(Connection, Welcome), DialError> {
        let target = self.addresses.target(addr);
        let mut connection =
            Connection::dial(target, self.client.clone(), tls::SERVER_NAME, DIAL_TIMEOUT).await?;

        let greeting = Greeting {
            statement: self.epochs.statement(),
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
        Ok((connection, welcome))
    }
}
