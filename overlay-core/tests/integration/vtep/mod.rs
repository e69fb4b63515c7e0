//! Forwarding decisions of `Vtep`.

mod ecn;
#[cfg(feature = "seal")]
mod encryption;
mod forwarding;
mod icmp;
mod learning;
mod linux_peer;
mod path_mtu;
mod source_guard;
