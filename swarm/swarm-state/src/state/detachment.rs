//! Networks that a node has left, until it acknowledges their release.

use overlay_core::Vni;
use serde::{Deserialize, Serialize};

/// A network that was detached from a node. The node's tables can still contain its addresses.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct Detachment {
    /// The release sequence that the node has to acknowledge.
    pub(crate) release_seq: u64,
    /// When the quarantine expires and the acknowledgement is no longer needed.
    pub(crate) free_at_ms: u64,
    /// The VNIs of the network, if it was removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) vnis: Vec<Vni>,
}

impl Detachment {
    /// Whether a node that has acknowledged releases up to `acked` can still use the network.
    pub(crate) const fn is_pending(&self, acked: u64, now_ms: u64) -> bool {
        self.release_seq > acked && self.free_at_ms > now_ms
    }
}
