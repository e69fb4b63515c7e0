//! The hash of digests.

use std::hash::Hasher as _;

/// FNV-1a over the parts, with a final mix. All nodes compute the same value. It does not resist
/// attackers, who would need a key of the cluster to send anything.
pub(crate) fn hash(parts: &[&[u8]]) -> u64 {
    let mut hasher = fnv::FnvHasher::default();
    for part in parts {
        hasher.write(part);
        hasher.write_u8(0xff);
    }

    // MurmurHash3's finalizer. The high bits of FNV depend little on the last bytes.
    let mut h = hasher.finish();
    h = (h ^ (h >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    h = (h ^ (h >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    h ^ (h >> 33)
}
