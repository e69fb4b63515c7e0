//! Serves one connection: TLS, HTTP, and protection against cross-site requests from browsers.

use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderMap, Request, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use swarm_dashboard::web::names_loopback;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tracing::Instrument as _;

use super::connections::{Connection, Wait};
use super::listener::{MutualTls, Socket};
use super::watched::{RequestBody, ResponseBody, WatchedSocket};
use crate::api::error::ApiError;
use crate::api::extract::BodyMeter;

/// Serves the connections of one listener.
#[derive(Clone, Debug)]
pub(super) struct HttpServer {
    pub(super) router: Router,
    pub(super) access: Access,
    /// Changes when the server shuts down.
    pub(super) shutdown: watch::Receiver<()>,
}

/// How access to a listener is restricted.
#[derive(Clone, Debug)]
pub(super) enum Access {
    FilePermissions,
    Loopback,
    Certificate(MutualTls),
    /// The router checks a token, and is meant for browsers.
    Token,
    /// Unrestricted, because the listener serves only metrics.
    Public,
}

impl HttpServer {
    /// Serves a connection until it ends or is upgraded.
    pub(super) async fn serve(self, socket: Box<dyn Socket>, connection: Connection) {
        if let Err(error) = self.try_serve(socket, Arc::new(connection)).await {
            tracing::debug!(%error, "a connection to the Engine API failed");
        }
    }

    async fn try_serve(
        self,
        socket: Box<dyn Socket>,
        connection: Arc<Connection>,
    ) -> io::Result<()> {
        let mut socket: Box<dyn Socket> = Box::new(WatchedSocket {
            socket,
            connection: Arc::clone(&connection),
        });
        if let Access::Certificate(tls) = &self.access {
            socket = accept_tls(socket, tls).await?;
        }

        let mut shutdown = self.shutdown.clone();
        let service =
            service_fn(move |request| self.clone().answer(request, Arc::clone(&connection)));
        let http = http1::Builder::new()
            .max_buf_size(MAX_BUFFER_LEN)
            .serve_connection(TokioIo::new(socket), service)
            .with_upgrades();

        let mut http = pin!(http);

        // On shutdown, let the request in progress finish and then close the connection.
        tokio::select! {
            result = &mut http => return result.map_err(io::Error::other),
            _ = shutdown.changed() => http.as_mut().graceful_shutdown(),
        }
        http.await.map_err(io::Error::other)
    }

    async fn answer(
        self,
        request: Request<Incoming>,
        connection: Arc<Connection>,
    ) -> Result<Response, Infallible> {
        connection.end_wait(Wait::Request);
        let mut request = request.map(|body| RequestBody {
            body: Body::new(body),
            connection: Arc::clone(&connection),
        });

        // Handlers report the size of the bodies that they buffer through this meter. It holds a weak
        // reference, so that it does not keep the connection alive.
        let metered = Arc::downgrade(&connection);
        request
            .extensions_mut()
            .insert(BodyMeter(Arc::new(move |len| {
                if let Some(connection) = metered.upgrade() {
                    connection.set_request_len(len);
                }
            })));

        let response = log_request(request, |request| async move {
            if let Err(error) = self.access.check(request.headers()) {
                return error.into_response();
            }
            let Ok(response) = TowerToHyperService::new(self.router).call(request).await;
            response
        })
        .await;

        // No further request follows an upgrade, so skip the wrapper that would start the idle timeout.
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            return Ok(response);
        }
        Ok(response.map(|body| Body::new(ResponseBody { body, connection })))
    }
}

/// Serves a request in a span of its own. The query, the headers and both bodies stay out of the log, because even an
/// error message can quote a secret.
pub(super) async fn log_request<B, F: Future<Output = Response>>(
    request: Request<B>,
    serve: impl FnOnce(Request<B>) -> F,
) -> Response {
    let span =
        tracing::debug_span!("request", method = %request.method(), path = request.uri().path());
    span.in_scope(|| tracing::trace!("received a request"));

    let response = serve(request).instrument(span.clone()).await;
    span.in_scope(|| tracing::debug!(status = response.status().as_u16(), "served a request"));
    response
}

impl Access {
    /// Rejects requests from web pages, since a browser can reach loopback addresses and may hold the user's
    /// certificate.
    fn check(&self, headers: &HeaderMap) -> Result<(), ApiError> {
        if matches!(self, Self::FilePermissions | Self::Public | Self::Token) {
            return Ok(());
        }

        // Browsers send `Origin` with every POST and every WebSocket.
        if headers.contains_key(header::ORIGIN) || headers.contains_key("sec-fetch-site") {
            return Err(ApiError::forbidden(
                "the Engine API does not answer web browsers",
            ));
        }

        // Guard against DNS rebinding, where a page reaches this port under its own hostname.
        if matches!(self, Self::Loopback) && !names_loopback(headers) {
            return Err(ApiError::forbidden(
                "without TLS, the host must be localhost or a loopback address, such as tcp://127.0.0.1:2375",
            ));
        }
        Ok(())
    }
}

async fn accept_tls(socket: Box<dyn Socket>, tls: &MutualTls) -> io::Result<Box<dyn Socket>> {
    // A plain HTTP client couldn't read a TLS alert, so explain the problem in plain HTTP.
    let mut socket = BufReader::with_capacity(1024, socket);
    if socket.fill_buf().await?.first() != Some(&TLS_HANDSHAKE) {
        socket.write_all(NEEDS_TLS.as_bytes()).await?;
        return Err(io::Error::other("the client does not use TLS"));
    }

    let acceptor = TlsAcceptor::from(Arc::clone(&tls.0));
    Ok(Box::new(acceptor.accept(socket).await?))
}

/// The connection buffer size, which also limits the size of request headers.
const MAX_BUFFER_LEN: usize = 64 << 10;
/// The record type that starts every TLS connection.
const TLS_HANDSHAKE: u8 = 22;
const NEEDS_TLS: &str = "HTTP/1.0 400 Bad Request\r\nContent-Type: application/json\r\n\r\n\
    {\"message\":\"Client sent an HTTP request to an HTTPS server. Use --tlsverify and a client certificate\"}\n";
