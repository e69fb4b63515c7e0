//! The hash function used for digests.

use std::hash::Hasher as _;

/// Hashes `parts` with FNV-1a, giving the same result on every node. The hash is not
/// collision-resistant; we rely on the cluster key to keep attackers out.
pub(crate) fn hash(parts: &[&[u8]]) -> u64 {
    let mut hasher = fnv::FnvHasher::default();
    for part in parts {
        hasher.write(part);
        hasher.write_u8(0xff);
    }

    // FNV's high bits barely depend on the last few bytes, so finish with MurmurHash3's mixer.
    let mut h = hasher.finish();
    h = (h ^ (h >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    h = (h ^ (h >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    h ^ (h >> 33)
}
