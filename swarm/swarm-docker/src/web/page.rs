//! The page as a router, and its server.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use axum::Router;
use axum::middleware::{from_fn, from_fn_with_state, map_response};
use axum::routing::get;
use tokio::net::TcpListener;

use super::{Token, assets, guard};
use crate::server::serve_to_browsers;

/// The address of the page unless the operator chooses another one.
pub const DEFAULT_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7380);

/// A loopback port for the page. The [module](super) has an example.
#[derive(Debug)]
pub struct WebServer {
    listener: TcpListener,
    address: SocketAddr,
    token: Token,
}

impl WebServer {
    /// Listens on a loopback address.
    ///
    /// # Errors
    ///
    /// Those of [`new`](Self::new) and of `bind`.
    pub async fn bind(address: SocketAddr, token: Token) -> io::Result<Self> {
        Self::new(TcpListener::bind(address).await?, token)
    }

    /// Uses an open socket.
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

    /// Where it listens.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// The URL to open in a browser. It contains the token.
    pub fn url(&self) -> String {
        format!("http://{}/?token={}", self.address, self.token.as_str())
    }

    /// Serves the [`page`] until `shutdown` completes, with the limits of
    /// [`serve_all`](crate::serve_all).
    pub async fn serve(self, api: Router, shutdown: impl Future<Output = ()>) {
        serve_to_browsers(self.listener, page(api, self.token), shutdown).await;
    }
}

/// Returns the page as a router, for programs with their own server. The page gets its data from
/// `api`, which usually is [`api(node)`](super::api()).
///
/// It answers only requests for `localhost` or a loopback address, and all except those for its
/// scripts and styles need the token.
pub fn page(api: Router, token: Token) -> Router {
    Router::new()
        .route("/", get(assets::document))
        .nest("/api", api)
        .route_layer(from_fn_with_state(token, guard::require_token))
        .route("/assets/{*path}", get(assets::file))
        .layer(from_fn(guard::require_loopback_host))
        .layer(map_response(guard::add_security_headers))
}
