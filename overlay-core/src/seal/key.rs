use std::{fmt, hint, num::ParseIntError, str::FromStr, time::Duration};

use aws_lc_rs::aead;

use crate::Vni;

/// The AEAD cipher of an encrypted network. All of them use a 16-byte tag.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum Algorithm {
    /// AES-GCM with a 16-byte key, as in Docker's encrypted networks. This is the fastest choice on
    /// CPUs with AES instructions.
    Aes128Gcm,
    /// AES-GCM with a 32-byte key.
    Aes256Gcm,
    /// ChaCha20-Poly1305 with a 32-byte key, for CPUs without AES instructions.
    ChaCha20Poly1305,
}

/// The error returned when a string does not name an [`Algorithm`].
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("unknown algorithm {name:?} (choose aes-128-gcm, aes-256-gcm or chacha20-poly1305)")]
#[expect(missing_docs, reason = "the message names the field")]
#[non_exhaustive]
pub struct AlgorithmError {
    pub name: String,
}

/// Identifies a key within its network. Every datagram carries the id, which allows keys to be
/// rotated without packet loss.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct KeyId(u16);

/// Identifies a sender's range of nonces. A node normally starts one session each time its process
/// starts.
///
/// Datagram keys are derived from the sender's address and session. **A node must never reuse a
/// session** with the same network keys, because it would then encrypt different frames with the
/// same nonce. Session numbers must also increase, since receivers drop datagrams from old
/// sessions.
///
/// ```
/// use std::time::Duration;
/// use overlay_core::seal::Session;
///
/// let first = Session::at(Duration::from_secs(1_700_000_000), 0x1234_5678);
/// let second = Session::at(Duration::from_secs(1_700_000_001), 0x0000_0001);
/// assert!(second > first);
/// // The clock went back, but the last session is known.
/// let third = Session::at(Duration::from_secs(5), 9).or_after(second);
/// assert!(third > second);
/// ```
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Session(u64);

/// A network key, shared by all nodes. It is omitted from `Debug` output and zeroed on drop.
#[derive(Clone)]
pub struct SealKey {
    algorithm: Algorithm,
    bytes: [u8; MAX_KEY_LEN],
}

/// Why a key was rejected. The existing keys are unchanged.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum KeyError {
    /// The key has the wrong length.
    #[error("{algorithm} needs a key of {} bytes, not {len}", algorithm.key_len())]
    Length { algorithm: Algorithm, len: usize },
    /// The network does not have this key.
    #[error("network {vni} has no key {id}")]
    UnknownKey { vni: Vni, id: KeyId },
    /// [`Seal::new`](super::Seal::new) was given an unspecified address, so receivers would not be
    /// able to derive the same keys.
    #[error("encrypted networks need a specific source address, but it is unspecified")]
    UnspecifiedAddress,
}

/// A new session is not newer than the current one.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("session {session} is not newer than the current session {current}")]
#[expect(missing_docs, reason = "the message names the fields")]
pub struct SessionError {
    pub session: Session,
    pub current: Session,
}

impl Algorithm {
    /// Every algorithm.
    pub const ALL: &[Self] = &[Self::Aes128Gcm, Self::Aes256Gcm, Self::ChaCha20Poly1305];

    /// Length of a key in bytes.
    #[must_use]
    pub const fn key_len(self) -> usize {
        match self {
            Self::Aes128Gcm => 16,
            Self::Aes256Gcm | Self::ChaCha20Poly1305 => 32,
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Aes128Gcm => "aes-128-gcm",
            Self::Aes256Gcm => "aes-256-gcm",
            Self::ChaCha20Poly1305 => "chacha20-poly1305",
        }
    }

    /// The cipher's number in the key derivation.
    pub(super) const fn number(self) -> u8 {
        match self {
            Self::Aes128Gcm => 1,
            Self::Aes256Gcm => 2,
            Self::ChaCha20Poly1305 => 3,
        }
    }

    pub(super) const fn aead(self) -> &'static aead::Algorithm {
        match self {
            Self::Aes128Gcm => &aead::AES_128_GCM,
            Self::Aes256Gcm => &aead::AES_256_GCM,
            Self::ChaCha20Poly1305 => &aead::CHACHA20_POLY1305,
        }
    }
}

impl fmt::Display for Algorithm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Algorithm {
    type Err = AlgorithmError;

    fn from_str(text: &str) -> Result<Self, AlgorithmError> {
        let found = Self::ALL
            .iter()
            .copied()
            .find(|algorithm| algorithm.name() == text);
        found.ok_or_else(|| AlgorithmError {
            name: text.to_owned(),
        })
    }
}

crate::serde_text::serde_through_text!(Algorithm);

impl KeyId {
    /// Wraps a number; every value is valid.
    #[must_use]
    pub const fn new(id: u16) -> Self {
        Self(id)
    }

    /// The number.
    #[must_use]
    pub const fn get(self) -> u16 {
        self.0
    }
}

impl From<KeyId> for u16 {
    fn from(id: KeyId) -> Self {
        id.0
    }
}

impl From<u16> for KeyId {
    fn from(id: u16) -> Self {
        Self(id)
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for KeyId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        text.parse().map(Self)
    }
}

crate::serde_text::serde_through_text!(KeyId);

impl Session {
    /// Wraps a number, which must be larger than any session this node has used before.
    #[must_use]
    pub const fn new(session: u64) -> Self {
        Self(session)
    }

    /// Creates a session from the current time and the lower 26 bits of `random`.
    ///
    /// The upper 38 bits count 64ths of a second since 1970, which lasts until 2106. The random
    /// bits keep sessions distinct when a faulty clock reports the same time twice.
    #[must_use]
    pub fn at(since_1970: Duration, random: u32) -> Self {
        let fraction = u64::from(since_1970.subsec_nanos() / NANOS_PER_TICK);
        let ticks = since_1970.as_secs() << TICKS_BITS | fraction;
        Self(ticks << RANDOM_BITS | u64::from(random) & RANDOM_MASK)
    }

    /// Returns `self` if it is newer than `previous`, or else a session just after `previous`. This
    /// guards against a clock that has jumped backwards.
    #[must_use]
    pub const fn or_after(self, previous: Self) -> Self {
        if self.0 > previous.0 {
            return self;
        }

        // Advance the time part by one tick and keep our own random bits.
        let next = (previous.0 >> RANDOM_BITS).saturating_add(1);
        Self(next << RANDOM_BITS | self.0 & RANDOM_MASK)
    }

    /// The number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl From<Session> for u64 {
    fn from(session: Session) -> Self {
        session.0
    }
}

impl fmt::Display for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Session {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        text.parse().map(Self)
    }
}

crate::serde_text::serde_through_text!(Session);

impl SealKey {
    /// Wraps the bytes of a key, which must be random.
    ///
    /// # Errors
    /// [`KeyError::Length`].
    pub fn new(algorithm: Algorithm, bytes: &[u8]) -> Result<Self, KeyError> {
        if bytes.len() != algorithm.key_len() {
            return Err(KeyError::Length {
                algorithm,
                len: bytes.len(),
            });
        }

        let mut key = Self {
            algorithm,
            bytes: [0; MAX_KEY_LEN],
        };
        for (to, from) in key.bytes.iter_mut().zip(bytes) {
            *to = *from;
        }
        Ok(key)
    }

    /// The cipher.
    #[must_use]
    pub const fn algorithm(&self) -> Algorithm {
        self.algorithm
    }

    #[expect(
        clippy::indexing_slicing,
        reason = "the array has room for the longest key"
    )]
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes[..self.algorithm.key_len()]
    }
}

impl PartialEq for SealKey {
    /// Compares in constant time, so that timing reveals nothing about the key.
    fn eq(&self, other: &Self) -> bool {
        let different = self
            .bytes
            .iter()
            .zip(&other.bytes)
            .fold(0, |all, (a, b)| all | (a ^ b));
        self.algorithm == other.algorithm && hint::black_box(different) == 0
    }
}

impl Eq for SealKey {}

impl fmt::Debug for SealKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SealKey")
            .field("algorithm", &self.algorithm)
            .finish_non_exhaustive()
    }
}

impl Drop for SealKey {
    fn drop(&mut self) {
        self.bytes.fill(0);
        // Prevents the compiler from eliminating the zeroing as a dead store.
        hint::black_box(&mut self.bytes);
    }
}

const MAX_KEY_LEN: usize = 32;
const TICKS_BITS: u32 = 6;
const NANOS_PER_TICK: u32 = 1_000_000_000 >> TICKS_BITS;
const RANDOM_BITS: u32 = 26;
const RANDOM_MASK: u64 = (1 << RANDOM_BITS) - 1;
