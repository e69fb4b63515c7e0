//! `migrate export` and `migrate import`, which work with Docker's managers and with ours.
//!
//! ```text
//!   old swarm ─▶ export ─▶ Snapshot ─▶ file ─▶ import ─▶ new swarm
//!                             └─────────────▶ import ─▶ scratch daemon (the rehearsal)
//! ```

mod difference;
mod error;
mod export;
mod file;
mod import;
mod portable;
mod report;
mod snapshot;
mod subnets;
mod swarm;

pub use error::MigrateError;
pub use export::{ExportArgs, HelperArgs};
pub use import::ImportArgs;
