//! The node's present certificate with the TLS configurations that use it.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use rustls::{ClientConfig, ServerConfig};

use crate::{
    addresses::NodeAddresses,
    rpc::{Connection, DialError, messages::Hello},
    security::{NodeIdentity, TlsError, tls},
};

/// Certificate and key of this node, with its TLS configurations, and the addresses with which it
/// appears to other nodes.
#[derive(Clone, Debug)]
pub(crate) struct Credentials {
    pub(crate) identity: Arc<NodeIdentity>,
    pub(crate) addresses: NodeAddresses,
    client: Arc<ClientConfig>,
    pub(crate) server: Arc<ServerConfig>,
}

/// Time for a connection to a manager, including the handshake.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

impl Credentials {
    pub(crate) fn new(identity: NodeIdentity, addresses: NodeAddresses) -> Result<Self, TlsError> {
        let client = tls::client_config(&identity)?;
        let server = tls::server_config(&identity)?;
        Ok(Self {
            identity: Arc::new(identity),
            addresses,
            client,
            server,
        })
    }

    /// Connects to a manager and sends the purpose of the connection.
    pub(crate) async fn dial(
        &self,
        addr: SocketAddr,
        hello: &Hello,
    ) -> Result<Connection, DialError> {
        let target = self.addresses.target(addr);
        let mut connection =
            Connection::dial(target, self.client.clone(), tls::SERVER_NAME, DIAL_TIMEOUT).await?;

        // After an error the caller's first `recv` fails.
        let _ = connection.send(hello).await;
        Ok(connection)
    }
}
