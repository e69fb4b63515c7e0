//! The key that unlocks the managers of a swarm with `--autolock`.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;

use swarm_state::object::KeyBytes;

use super::sealer::Sealer;

/// An unlock key in Docker's text format: `SWMKEY-1-` and 43 digits in base 64. `Debug` omits it.
///
/// ```
/// use swarm_node::unstable::security::UnlockKey;
///
/// let text = "SWMKEY-1-AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE";
/// let key: UnlockKey = text.parse()?;
/// assert_eq!((key.to_string().as_str(), key), (text, UnlockKey::from([1; 32])));
/// # Ok::<(), swarm_node::unstable::security::UnlockKeyError>(())
/// ```
#[derive(Clone, Copy, Eq, PartialEq)]
pub struct UnlockKey([u8; 32]);

impl UnlockKey {
    /// Encrypts and decrypts data keys.
    pub(super) fn sealer(&self) -> Sealer {
        Sealer::new(&self.0, "data key")
    }
}

impl From<[u8; 32]> for UnlockKey {
    fn from(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }
}

impl TryFrom<&KeyBytes> for UnlockKey {
    type Error = UnlockKeyError;

    fn try_from(bytes: &KeyBytes) -> Result<Self, Self::Error> {
        let bytes = bytes.0.as_slice().try_into().map_err(|_| UnlockKeyError)?;
        Ok(Self(bytes))
    }
}

impl fmt::Display for UnlockKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}", STANDARD_NO_PAD.encode(self.0))
    }
}

impl fmt::Debug for UnlockKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("UnlockKey(..)")
    }
}

impl FromStr for UnlockKey {
    type Err = UnlockKeyError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let digits = text.strip_prefix(PREFIX).ok_or(UnlockKeyError)?;
        let bytes = STANDARD_NO_PAD.decode(digits).map_err(|_| UnlockKeyError)?;
        Self::try_from(&KeyBytes(bytes))
    }
}

/// The error from parsing an invalid unlock key. It uses Docker's message and omits the input, which may be secret.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("invalid key string")]
pub struct UnlockKeyError;

const PREFIX: &str = "SWMKEY-1-";
