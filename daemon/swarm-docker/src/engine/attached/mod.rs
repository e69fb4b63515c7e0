//! Connects `docker run` and Compose containers to attachable overlay networks.
//!
//! The engine knows nothing about these networks, so there are two ways for a container to join one:
//!
//! | command | namespace | connected |
//! |---|---|---|
//! | `docker run --network NET` | a [pause] container's | before the program starts |
//! | `docker network connect` of a container that was created without overlay networks | its own | immediately; on later starts, before its [first DNS lookup](resolver_gate) |
//!
//! Each such container has a [`Record`](crate::api::app::records::Record) of what its user has asked for, and a
//! [`worker`], which alone changes the record and the container's network:
//!
//! ```text
//!   handlers ── request ──▶ ┌────────┐ ── save ──▶ record.json
//!   events, timer ─ wake ─▶ │ worker │ ── observe ──▶ plan::next_step ──▶ perform ─┐
//!                           └────────┘       ▲─────────────────────────────────────┘
//! ```
//!
//! Either way, the container can also be in [the engine's networks](engine_networks). Our DNS server then
//! forwards unknown names to the engine's.

mod aliases;
mod attachments;
mod connect;
mod crash_loop;
mod create;
mod default_route;
mod engine_networks;
mod engine_ports;
mod files;
mod forward;
mod membership;
mod observe;
mod pause;
mod plan;
mod policy;
mod ports;
mod reconcile;
mod resolv_conf;
mod resolver_gate;
mod status;
#[cfg(test)]
mod tests;
mod view;
mod watch;
mod worker;

pub(crate) use self::connect::change_network;
pub(crate) use self::create::{create, has_mount};
pub(crate) use self::forward::{forward, record_of};
#[cfg(any(test, fuzzing))]
pub(crate) use self::ports::check as check_port_bindings;
pub(crate) use self::status::{catch_up, until_observed};
pub(crate) use self::view::{
    hide_own_files, network_addition, replace_pause_containers, restore_request,
};
pub(crate) use self::watch::watch;
