//! The switch for the fast path.
#![cfg_attr(
    not(feature = "fast-path"),
    allow(dead_code, unreachable_pub, reason = "the feature exports it")
)]

use std::{fmt, str::FromStr};

/// Whether eBPF programs carry known unicast traffic past the host's network stack.
///
/// The fast path only saves CPU time: workloads can reach exactly the same things without it. It is off by
/// default, because it has not been seen to work on physical network cards yet.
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
    /// Use it wherever it is available and bypasses nothing that the administrator has set up.
    Auto,
    /// Load no eBPF programs, and remove those of an earlier run.
    #[default]
    Off,
}

/// The text is not a [`FastPath`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("expected auto or off")]
#[non_exhaustive]
pub struct ParseFastPathError;

impl fmt::Display for FastPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Auto => "auto",
            Self::Off => "off",
        })
    }
}

impl FromStr for FastPath {
    type Err = ParseFastPathError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "auto" => Ok(Self::Auto),
            "off" => Ok(Self::Off),
            _ => Err(ParseFastPathError),
        }
    }
}
