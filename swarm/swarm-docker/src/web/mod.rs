//! The web page: nodes, networks, links, findings and traces in a browser.
//!
//! ```text
//!   browser ──▶ Host check ──┬─ /assets/… ─────────▶ CSS and ES modules, from the binary
//!                            └─ token ─┬─ / ───────▶ the HTML document
//!                                      └─ /api/… ──▶ api(node): reads, and changes nothing
//! ```
//!
//! ```no_run
//! use swarm_docker::web::{self, Token, WebServer};
//! use swarm_node::{Node, NodeConfig};
//!
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let node = Node::start(NodeConfig::new("/var/lib/swarm")).await?;
//! let server = WebServer::bind(web::DEFAULT_ADDRESS, Token::random()).await?;
//! println!("open {}", server.url());
//! server.serve(web::api(node), std::future::pending()).await;
//! # Ok(())
//! # }
//! ```

mod api;
mod assets;
mod diagnosis;
mod guard;
mod logs;
mod overview;
mod page;
mod token;
mod workloads;

pub use api::api;
pub use page::{DEFAULT_ADDRESS, WebServer, page};
pub use token::Token;
