//! The integration tests of swarm-state.
#![allow(
    clippy::indexing_slicing,
    clippy::unwrap_used,
    missing_docs,
    reason = "tests"
)]
#![allow(clippy::disallowed_methods, reason = "the origin of virtual time")]

#[macro_use]
extern crate test_harness;
use test_harness::main;

// The tests of `swarm-docker` include this file, too.
#[path = "../support/mod.rs"]
mod support;

mod access;
mod addresses;
mod admission;
mod assignments;
mod attachment_supervisor;
mod attachments;
mod audit;
mod clocks;
mod cluster_keys;
mod cluster_version;
mod dual;
mod engines;
mod epochs;
mod failed_updates;
mod fixed_addresses;
mod generic_resources;
mod golden;
mod growth;
mod handovers;
mod ingress_keys;
mod jobs;
mod keys;
mod lb_policy;
mod leader;
mod limits;
mod liveness;
mod local_data;
mod migrated;
mod model;
mod node_claims;
mod outages;
mod placement;
mod quarantine;
mod reconcile;
mod rejections;
mod removed_services;
mod reservations;
mod routes;
mod run_once;
mod snapshots;
mod specification;
mod store;
mod updates;
mod worker_session;
