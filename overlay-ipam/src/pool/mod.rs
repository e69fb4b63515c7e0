//! Pools of addresses, subnets and identifiers, which track what is free but not who owns what.

pub(crate) mod addr_pool;
pub(crate) mod id_pool;
mod prefix_map;
pub(crate) mod subnet_pool;
