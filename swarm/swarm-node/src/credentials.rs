//! The node's present certificate with the TLS configurations that use it.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use rustls::{ClientConfig, ServerConfig};

use crate::{
    rpc::{Connection, DialError, messages::Hello},
    security::{NodeIdentity, TlsError, tls},
};

/// Certificate and key of this node, with its TLS configurations.
#[derive(Clone, Debug)]
pub(crate) struct Credentials {
    pub(crate) identity: Arc<NodeIdentity>,
    client: Arc<ClientConfig>,
    pub(crate) server: Arc<ServerConfig>,
}

/// Time for a connection to a manager, including the handshake.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

impl Credentials {
    pub(crate) fn new(identity: NodeIdentity) -> Result<Self, TlsError> {
        let client = tls::client_config(&identity)?;
        let server = tls::server_config(&identity)?;
        Ok(Self {
            identity: Arc::new(identity),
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
        let mut connection =
            Connection::dial(addr, self.client.clone(), tls::SERVER_NAME, DIAL_TIMEOUT).await?;
        // After an error the caller's first `recv` fails.
        let _ = connection.send(hello).await;
        Ok(connection)
    }
}
