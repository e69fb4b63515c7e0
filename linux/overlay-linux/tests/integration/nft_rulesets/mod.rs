//! Rulesets in the kernel, compared with the output of `nft list ruleset`.

mod busy_neighbours;
mod changes;
mod fragments;
mod listing;
mod other_programs;
mod rulesets;
mod support;
