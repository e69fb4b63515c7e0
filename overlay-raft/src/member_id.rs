use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

/// A member's non-zero id. The id of a removed member must never be reused.
///
/// ```
/// use overlay_raft::MemberId;
///
/// let id = MemberId::new(7)?;
/// assert_eq!(id.to_string().parse(), Ok(id));
/// assert!(MemberId::new(0).is_err());
/// # Ok::<(), overlay_raft::MemberIdError>(())
/// ```
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct MemberId(NonZeroU64);

/// The error returned for an invalid member id. Valid ids are decimal numbers from 1 to 2^64-1.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{given:?} is not a member id (1..=18446744073709551615)")]
pub struct MemberIdError {
    given: String,
}

impl MemberId {
    /// Creates the id from its number.
    ///
    /// # Errors
    ///
    /// The number is zero, which means "no member" in the protocol.
    pub fn new(id: u64) -> Result<Self, MemberIdError> {
        NonZeroU64::new(id).map(Self).ok_or_else(|| MemberIdError {
            given: id.to_string(),
        })
    }

    /// The id as a number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0.get()
    }

    /// The id as bytes, most significant byte first.
    #[must_use]
    pub const fn to_be_bytes(self) -> [u8; 8] {
        self.0.get().to_be_bytes()
    }

    /// The inverse of [`to_be_bytes`](Self::to_be_bytes).
    ///
    /// # Errors
    ///
    /// All bytes are zero.
    pub fn from_be_bytes(bytes: [u8; 8]) -> Result<Self, MemberIdError> {
        Self::new(u64::from_be_bytes(bytes))
    }

    /// `None` for zero, which means "no member".
    pub(crate) fn from_engine(id: u64) -> Option<Self> {
        NonZeroU64::new(id).map(Self)
    }
}

impl From<MemberId> for u64 {
    fn from(id: MemberId) -> Self {
        id.get()
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for MemberId {
    type Err = MemberIdError;

    fn from_str(text: &str) -> Result<Self, MemberIdError> {
        text.parse().map(Self).map_err(|_| MemberIdError {
            // Limit how much of the input ends up in the error message.
            given: text.chars().take(32).collect(),
        })
    }
}
