//! Cluster encryption keys.

use std::fmt;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

/// A secret that all members share: 16 bytes (AES-128), 24 (AES-192) or 32 (AES-256).
///
/// The secret is omitted from `Debug` output.
///
/// ```
/// use overlay_gossip::Key;
///
/// let key = Key::from_base64("MDEyMzQ1Njc4OWFiY2RlZg==")?; // the output of `serf keygen`
/// assert_eq!(key.as_bytes(), b"0123456789abcdef");
/// assert!(Key::new("too short").is_err());
/// # Ok::<(), overlay_gossip::KeyError>(())
/// ```
#[derive(Clone, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(try_from = "String", into = "String"))]
pub struct Key(Vec<u8>);

/// Why a key is invalid.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// The length is not a valid AES key size.
    #[error("a key must be 16, 24 or 32 bytes, not {len}")]
    #[expect(missing_docs, reason = "the message names the field")]
    Length { len: usize },
    /// The string is not valid base64.
    #[error("not base64")]
    Base64,
    /// This build cannot encrypt.
    #[error("overlay-gossip was built without its feature `encryption`, so it cannot use keys")]
    Unsupported,
}

impl Key {
    /// Creates a key.
    ///
    /// # Errors
    ///
    /// [`KeyError::Length`] unless the key is 16, 24 or 32 bytes long, and
    /// [`KeyError::Unsupported`] for every key if the feature `encryption` is off.
    pub fn new(bytes: impl AsRef<[u8]>) -> Result<Self, KeyError> {
        // Every key is created here, so a member can never have one and still send plaintext for lack of a cipher.
        if !cfg!(feature = "encryption") {
            return Err(KeyError::Unsupported);
        }

        let bytes = bytes.as_ref();
        match bytes.len() {
            16 | 24 | 32 => Ok(Self(bytes.to_vec())),
            len => Err(KeyError::Length { len }),
        }
    }

    /// Parses the output of [`to_base64`](Self::to_base64) or `serf keygen`.
    ///
    /// # Errors
    ///
    /// [`KeyError::Base64`], or any error from [`new`](Self::new).
    pub fn from_base64(text: &str) -> Result<Self, KeyError> {
        let bytes = BASE64_STANDARD
            .decode(text.trim())
            .map_err(|_| KeyError::Base64)?;
        Self::new(bytes)
    }

    /// The secret in base64, as serf expects it.
    #[must_use]
    pub fn to_base64(&self) -> String {
        BASE64_STANDARD.encode(&self.0)
    }

    /// The secret.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// Parses base64.
impl TryFrom<String> for Key {
    type Error = KeyError;

    fn try_from(text: String) -> Result<Self, KeyError> {
        Self::from_base64(&text)
    }
}

/// The secret in base64.
impl From<Key> for String {
    fn from(key: Key) -> Self {
        key.to_base64()
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({} bytes)", self.0.len())
    }
}
