//! The web page: nodes, networks, links, findings and traces in a browser.
//!
//! ```text
//!   browser ──▶ Host check ──┬─ /assets/… ─────────▶ CSS and ES modules, from the binary
//!                            ├─ / ─────────────────▶ the HTML document
//!                            └─ token ─── /api/… ──▶ api(node): reads, and changes nothing
//! ```

mod api;
mod assets;
mod diagnosis;
mod error;
mod findings;
mod guard;
mod logs;
mod overview;
mod page;
mod terminal;
mod token;
mod workloads;

pub use api::api;
pub use guard::names_loopback;
pub use page::page;
pub use token::Token;
