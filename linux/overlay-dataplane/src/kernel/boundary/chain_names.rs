//! Names for the chains that several workloads or ports share.

use std::fmt::Debug;

use aws_lc_rs::digest::{SHA256, digest};

/// Names a chain after what it is built from, so that equal policies share one chain without knowing of each other.
///
/// The hash is cryptographic because tenants may choose their policies, and a collision would merge two chains.
pub(super) fn by_content(kind: &str, content: &impl Debug) -> String {
    let hash = digest(&SHA256, format!("{content:?}").as_bytes());
    let start = hash.as_ref().first_chunk().expect("a hash has 32 bytes");
    format!("{kind}-{:032x}", u128::from_be_bytes(*start))
}
