//! Rulesets in the kernel, compared with the output of `nft list ruleset`.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stdout,
    missing_docs,
    reason = "tests"
)]

mod changes;
mod listing;
mod other_programs;
mod rulesets;
mod support;
