//! The user-space data plane of an ordinary user, in a user namespace, without `/dev/net/tun`. This
//! test has its own `main`, because only a process with one thread can enter a user namespace.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stdout,
    missing_docs,
    reason = "tests"
)]

mod common;
mod user_support;

use std::process::ExitCode;

use common::run_as_ordinary_user;
use overlay_core::seal::Algorithm;
use user_support::{End, Plan, world};

fn main() -> ExitCode {
    run_as_ordinary_user(|| {
        for (other, sealed) in [
            (End::Kernel, None),
            (End::Packet, Some(Algorithm::Aes128Gcm)),
        ] {
            let plan = Plan {
                sealed,
                ..Plan::new(End::Packet, other)
            };
            world("as_nobody", plan).unwrap().exercise(2 << 20);
        }
    })
}
