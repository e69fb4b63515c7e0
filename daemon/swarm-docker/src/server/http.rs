//! Serves one connection: TLS, HTTP, and protection against cross-site requests from browsers.

use std::io;
use std::pin::pin;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderMap, Method, Request, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use swarm_dashboard::web::names_loopback;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_rustls::TlsAcceptor;
use tracing::Instrument as _;

use super::connections::{Connection, Wait};
use super::listener::Socket;
use super::tls::MutualTls;
use super::watched::{Content, RequestBody, ResponseBody, WatchedSocket};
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
            connection.record_certificate();
        }

        // hyper drops the future of a request when its client hangs up, so the handlers run beside it.
        let (sender, mut requests) = mpsc::channel::<(Request<_>, oneshot::Sender<_>)>(1);
        let handlers = async {
            while let Some((request, mut reply)) = requests.recv().await {
                let is_cancellable = ends_with_its_client(&request);
                tokio::select! {
                    biased;
                    () = reply.closed(), if is_cancellable => {}
                    response = self.answer(request, Arc::clone(&connection)) => drop(reply.send(response)),
                }
            }
        };
        let service = service_fn(move |request| {
            // There is always room, because hyper reads the next request only after the response.
            let (reply, response) = oneshot::channel::<Response>();
            let _ = sender.try_send((request, reply));
            response
        });

        let mut shutdown = self.shutdown.clone();
        let http = async move {
            let http = http1::Builder::new()
                .max_buf_size(MAX_BUFFER_LEN)
                .serve_connection(TokioIo::new(socket), service)
                .with_upgrades();
            let mut http = pin!(http);

            // On shutdown, let the request in progress finish and then close the connection.
            tokio::select! {
                result = &mut http => return result,
                _ = shutdown.changed() => http.as_mut().graceful_shutdown(),
            }
            http.await
        };

        // The handlers come first, so that a response is written at once. Otherwise it would wait in memory,
        // unaccounted for, while all other connections build theirs.
        let ((), result) = tokio::join!(biased; handlers, http);
        result.map_err(io::Error::other)
    }

    async fn answer(&self, request: Request<Incoming>, connection: Arc<Connection>) -> Response {
        // A connection that waits for nothing is never evicted, and a stranger's request must not earn that.
        if !matches!(self.access, Access::Public) {
            connection.end_wait(Wait::Request);
        }

        let (head, body) = request.into_parts();
        let repeatable = (head.method.is_safe() && body.is_end_stream()).then(|| head.clone());
        let request = Request::from_parts(head, Body::new(body));
        let mut response = self.route(request, &connection).await;

        // No further request follows an upgrade, so skip the wrapper that would start the idle timeout.
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            return response.map(|_| Body::empty());
        }

        if let Some(len) = response.body().large_len()
            && !connection.try_hold(len)
        {
            if let Some(head) = repeatable {
                drop(response);
                connection.wait_for_room(len).await;
                response = self
                    .route(Request::from_parts(head, Body::empty()), &connection)
                    .await;
            }
            connection.hold(response.body().large_len().unwrap_or(0));
        }
        response.map(|content| {
            Body::new(ResponseBody {
                content,
                connection,
            })
        })
    }

    async fn route(
        &self,
        request: Request<Body>,
        connection: &Arc<Connection>,
    ) -> Response<Content> {
        let mut request = request.map(|body| RequestBody {
            body,
            connection: Arc::clone(connection),
        });

        // Handlers report the size of the bodies that they buffer through this meter. It holds a weak
        // reference, so that it does not keep the connection alive.
        let metered = Arc::downgrade(connection);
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
            let Ok(response) = TowerToHyperService::new(self.router.clone())
                .call(request)
                .await;
            response
        })
        .await;
        response.map(Content::new)
    }
}

/// Whether a request only reads or waits, or is one that users expect to cancel with Ctrl-C.
fn ends_with_its_client<B>(request: &Request<B>) -> bool {
    let path = request.uri().path();

    // A plugin that has timed out has told its runtime so, and its request must not begin afterwards. Once it has
    // begun, the node runs it to completion.
    let mut segments = path.split('/').skip(1);
    if segments.find(|segment| !segment.starts_with("v1.")) == Some("attachments") {
        return true;
    }

    let is_long = ["/wait", "/build", "/images/create", "/push"]
        .iter()
        .any(|action| path.ends_with(action));
    request.method().is_safe() || (request.method() == Method::POST && is_long)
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
    /// The limit on connections without a client certificate, or `None` if every client is trusted.
    pub(super) const fn max_anonymous_connections(&self) -> Option<usize> {
        match self {
            Self::FilePermissions | Self::Loopback => None,
            Self::Certificate(_) | Self::Token => Some(MAX_ANONYMOUS_CONNECTIONS),
            Self::Public => Some(MAX_METRICS_CONNECTIONS),
        }
    }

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

/// Strangers must leave most of the process's descriptors, of which it may have only 1,024, but a client that
/// makes its requests in parallel starts many handshakes at once.
const MAX_ANONYMOUS_CONNECTIONS: usize = 128;
/// Each scraper needs only one connection.
const MAX_METRICS_CONNECTIONS: usize = 32;
/// The connection buffer size, which also limits the size of request headers.
const MAX_BUFFER_LEN: usize = 64 << 10;
/// The record type that starts every TLS connection.
const TLS_HANDSHAKE: u8 = 22;
const NEEDS_TLS: &str = "HTTP/1.0 400 Bad Request\r\nContent-Type: application/json\r\n\r\n\
    {\"message\":\"Client sent an HTTP request to an HTTPS server. Use --tlsverify and a client certificate\"}\n";

#[cfg(test)]
mod tests {
    use tokio::net::UnixStream;
    use tokio::sync::Notify;

    use super::*;
    use crate::server::connections::Connections;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn only_a_request_that_changes_something_outlives_its_client() {
        for (line, is_completed) in [
            ("POST /v1.41/networks/local/connect", true),
            ("DELETE /containers/wait", true),
            ("POST /containers/web/wait", false),
            ("POST /containers/attachments/start", true),
            ("POST /v1.41/attachments", false),
            ("POST /build?q=1", false),
            ("GET /containers/json", false),
        ] {
            let hung_up = Arc::new(Notify::new());
            let (progress, mut reached) = watch::channel("nothing");
            let gate = Arc::clone(&hung_up);
            let router = Router::new().fallback(move || async move {
                progress.send_replace("start");
                gate.notified().await;
                progress.send_replace("end");
            });

            let (_running, shutdown) = watch::channel(());
            let server = HttpServer {
                router,
                access: Access::FilePermissions,
                shutdown,
            };
            let (mut client, socket) = UnixStream::pair().unwrap();
            let connection = Arc::new(Connections::default()).add(None).unwrap();

            tokio::join!(server.serve(Box::new(socket), connection), async {
                client
                    .write_all(format!("{line} HTTP/1.1\r\n\r\n").as_bytes())
                    .await
                    .unwrap();
                reached.changed().await.unwrap();

                // The server closes its end once it has noticed.
                client.shutdown().await.unwrap();
                tokio::io::copy(&mut client, &mut tokio::io::sink())
                    .await
                    .unwrap();
                hung_up.notify_one();
            });
            assert_eq!(*reached.borrow() == "end", is_completed, "{line}");
        }
    }
}
