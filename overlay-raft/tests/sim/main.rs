//! Simulations of whole clusters with virtual time, message loss, reordering, partitions and
//! crashes. Each one depends only on its seed.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    missing_docs,
    unreachable_pub,
    reason = "tests"
)]
#![allow(
    clippy::disallowed_methods,
    reason = "virtual time begins at the current time"
)]

mod faults;
mod membership;
mod world;
