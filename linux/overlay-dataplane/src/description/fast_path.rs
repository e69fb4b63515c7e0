//! The switch for the fast path.
#![cfg_attr(
    not(feature = "fast-path"),
    allow(dead_code, unreachable_pub, reason = "the feature exports it")
)]

use std::{fmt, str::FromStr};

// `swarm-node` re-exports this type and its error, so they follow semver although this crate's feature does not.
/// Whether eBPF programs carry known unicast traffic past the host's network stack.
///
/// The fast path only saves CPU time: workloads can reach exactly the same things without it. Whatever the
/// setting, it needs root, and is not used where it would bypass something that the administrator has set up.
///
/// A node of `swarm-node` starts with [`Auto`](Self::Auto). A data plane of `overlay-dataplane` starts with
/// [`Off`](Self::Off), which is also what [`Default`] returns.
///
/// ```
/// use overlay_dataplane::FastPath;
///
/// assert_eq!("off".parse(), Ok(FastPath::Off));
/// ```
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum FastPath {
    /// Use it while the uplink does not offload tunnels (`tx-udp_tnl-segmentation` in `ethtool -k`), if the
    /// kernel has tcx (Linux 6.6). Such an uplink is handed finished frames, and its qdiscs stay as they are.
    Auto,
    /// Use it with any Ethernet uplink and any kernel. No physical card that offloads tunnels has been tested.
    On,
    /// Load no eBPF programs, and remove those of an earlier run.
    #[default]
    Off,
}

/// The text is not a [`FastPath`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("expected auto, on or off")]
#[non_exhaustive]
pub struct ParseFastPathError;

impl fmt::Display for FastPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Auto => "auto",
            Self::On => "on",
            Self::Off => "off",
        })
    }
}

impl FromStr for FastPath {
    type Err = ParseFastPathError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "auto" => Ok(Self::Auto),
            "on" => Ok(Self::On),
            "off" => Ok(Self::Off),
            _ => Err(ParseFastPathError),
        }
    }
}
