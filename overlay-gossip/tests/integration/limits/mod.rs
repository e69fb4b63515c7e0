//! What other members can make a node hold is bounded, even if they have the key.

mod forgeries;
mod members;
mod node;
mod records;
mod traffic;

const MIB: usize = 1 << 20;
