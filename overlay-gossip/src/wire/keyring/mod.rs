//! The cluster's keys, prepared for use: the first one encrypts, and all of them decrypt.

#[cfg(feature = "encryption")]
mod aes_gcm;
#[cfg(not(feature = "encryption"))]
mod disabled;

#[cfg(feature = "encryption")]
pub(crate) use self::aes_gcm::Keyring;
#[cfg(not(feature = "encryption"))]
pub(crate) use self::disabled::Keyring;

/// Length that encryption adds: version, nonce and tag.
pub(crate) const OVERHEAD: usize = 1 + 12 + 16;
