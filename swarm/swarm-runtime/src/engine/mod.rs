//! Runs tasks as Docker or Podman containers through the Engine API.
//!
//! ```text
//!   daemon ── Engine API ──▶ engine ──▶ pause container ◀── joins its network ── task's container
//!      └───── network namespace, over a socket ──▶┘
//! ```
//!
//! | in the background | does |
//! |---|---|
//! | one [`monitor`] | finds the engine, pings it, and reads its events |
//! | a [`supervisor`] per task | inspects its container, and does what [`lifecycle`] decides |
//! | one [`sweep`] | removes the containers that no task needs |
//!
//! The files in `<data dir>/containers/<task>` decide which containers should exist. They are
//! written before a container is created, and deleted before it is removed. A directory whose
//! files cannot be read still protects its containers, see [`recovery`].

mod anonymous_volumes;
mod config;
mod container_logs;
mod create_request;
mod credentials;
mod discovery;
mod exec;
mod held_namespace;
mod image_hold;
mod images;
mod interruption;
mod lifecycle;
mod memory_dir;
mod monitor;
mod name_probe;
mod networks;
mod options;
mod own_mounts;
mod pause;
pub(crate) mod pause_process;
mod pull;
mod recovery;
mod runtime;
mod settings;
mod shared;
mod slow_requests;
mod start;
mod supervisor;
mod sweep;
mod sysctls;
mod task;
mod task_namespace;
mod temporary;
#[cfg(test)]
mod tests;

pub use config::EngineConfig;
pub use discovery::{EngineChoice, EngineChoiceError};
pub use held_namespace::{HeldNamespace, InitialNetwork, remove_default_route};
pub use options::check_spec;
pub use own_mounts::{EtcDir, requested_mount_source};
pub use pause::network_holder_name;
pub use runtime::EngineRuntime;
pub(crate) use sweep::remove_containers;
pub use sysctls::restore_forwarding;
