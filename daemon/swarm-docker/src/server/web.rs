//! Serves the dashboard.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use axum::Router;
use swarm_dashboard::web::{Token, page};
use tokio::net::TcpListener;

use super::serve_to_browsers;

/// Serves the `swarm-dashboard` web page on a loopback port.
///
/// ```no_run
/// use swarm_dashboard::web::{self, Token};
/// use swarm_docker::WebServer;
///
/// # async fn run(node: swarm_node::Node) -> Result<(), Box<dyn std::error::Error>> {
/// let server = WebServer::bind(WebServer::DEFAULT_ADDRESS, Token::random()).await?;
/// println!("open {}", server.url());
/// server.serve(web::api(node), std::future::pending()).await;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct WebServer {
    listener: TcpListener,
    address: SocketAddr,
    token: Token,
}

impl WebServer {
    /// The dashboard's default address.
    pub const DEFAULT_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7380);

    /// Listens on a loopback address.
    ///
    /// # Errors
    ///
    /// The address cannot be bound, or [`new`](Self::new) rejects it.
    pub async fn bind(address: SocketAddr, token: Token) -> io::Result<Self> {
        Self::new(TcpListener::bind(address).await?, token)
    }

    /// Wraps an existing listener.
    ///
    /// # Errors
    ///
    /// `InvalidInput` if it does not listen on a loopback address.
    pub fn new(listener: TcpListener, token: Token) -> io::Result<Self> {
        let address = listener.local_addr()?;
        if !address.ip().is_loopback() {
            let text = "the page has no TLS, so it listens only on loopback addresses";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }

        Ok(Self {
            listener,
            address,
            token,
        })
    }

    /// Returns the address that the server listens on.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// The URL to open in a browser. It contains the token.
    pub fn url(&self) -> String {
        format!("http://{}/?token={}", self.address, self.token.as_str())
    }

    /// Serves the [`page`] until `shutdown` completes, with the limits of
    /// [`serve_all`](crate::serve_all), but at most 128 connections.
    pub async fn serve(self, api: Router, shutdown: impl Future<Output = ()>) {
        serve_to_browsers(self.listener, page(api, self.token), shutdown).await;
    }
}
