//! `swarm-bin daemon --web`: the web page of a node.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use swarm_dashboard::web::Token;
use swarm_docker::WebServer;
use swarm_node::Node;
use swarm_node::unstable::shell;

/// The daemon's option for the page.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct WebArgs {
    /// Serves a read-only web page on this loopback address, or on 127.0.0.1:7380 without ADDR
    ///
    /// The page shows nodes, networks, links and findings, and needs a token that changes at each start:
    ///   echo "http://127.0.0.1:7380/?token=$(sudo cat /var/lib/swarm-bin/web-token)"
    /// From another computer: ssh -L 7380:127.0.0.1:7380 HOST
    #[arg(long, value_name = "ADDR", value_parser = parse_address, verbatim_doc_comment)]
    #[arg(num_args = 0..=1, default_missing_value = "127.0.0.1:7380")]
    web: Option<SocketAddr>,
}

/// Why the page cannot be served.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WebError {
    #[error("expected a loopback address with a port, such as 127.0.0.1:7380 or [::1]:7380")]
    InvalidAddress,
    #[error(
        "the page has no TLS, so it listens only on loopback addresses\n\
         use --web 127.0.0.1:{port}, and on your own computer `{}`",
        shell!("ssh -L {port}:127.0.0.1:{port} HOST", port)
    )]
    NotLoopback { port: u16 },
    #[error("cannot write the token of the web page to {}: {source}", path.display())]
    Token { path: PathBuf, source: io::Error },
    #[error(
        "cannot serve the web page at {address}: {source}; choose another port with --web ADDR"
    )]
    Listen {
        address: SocketAddr,
        source: io::Error,
    },
}

impl WebArgs {
    /// Binds the web page's port, or returns `None` if `--web` was not given.
    pub(crate) async fn bind(self, node: &Node) -> Result<Option<WebServer>, WebError> {
        let Some(address) = self.web else {
            return Ok(None);
        };

        // While the daemon is down, any local user can bind the port, and a page that is still open sends them
        // its token. So no token outlasts its daemon.
        let token = Token::random();
        let bound = WebServer::bind(address, token.clone()).await;
        let server = bound.map_err(|source| WebError::Listen { address, source })?;

        let path = node.data_dir().join(TOKEN_FILE);
        if let Err(source) = token.save(&path).await {
            return Err(WebError::Token { path, source });
        }

        // More users can read the log than the data directory, so log a command that reads the token rather than the
        // token itself.
        let read_token = shell!("sudo cat {path}", path = path.display());
        tracing::info!(
            "serving the web page; this prints its URL: echo \"http://{}/?token=$({read_token})\"",
            server.address(),
        );
        Ok(Some(server))
    }
}

fn parse_address(text: &str) -> Result<SocketAddr, WebError> {
    let text = text.replace("localhost:", "127.0.0.1:");
    let address: SocketAddr = text.parse().map_err(|_| WebError::InvalidAddress)?;

    if !address.ip().is_loopback() {
        return Err(WebError::NotLoopback {
            port: address.port(),
        });
    }
    Ok(address)
}

/// The name of the token's file in the data directory.
const TOKEN_FILE: &str = "web-token";
