//! Simulations of whole clusters with virtual time, message loss, reordering, partitions and
//! crashes. Each one depends only on its seed.

mod faults;
mod forwarding;
mod half_failed;
mod membership;
mod reads;
mod world;
