//! Epochs, which tell the histories of a cluster apart.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A period during which one Raft group manages the cluster. Forcing a new cluster or restoring a
/// backup starts a new one. The default value is the first epoch of every cluster.
///
/// Epochs are random and have no order, because being later does not make one right.
/// [`epochs`](crate::epochs) decides between them.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq, Serialize, Deserialize)]
pub struct Epoch(u64);

impl Epoch {
    /// Returns a new epoch.
    pub const fn from_random(bytes: [u8; 8]) -> Self {
        Self(u64::from_be_bytes(bytes))
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

impl std::str::FromStr for Epoch {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u64::from_str_radix(text, 16).map(Self)
    }
}
