//! The keys of encrypted networks, and their rotation.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use crate::Timestamp;
use crate::spec::keywords;

keywords! {
    /// The cipher of an encrypted network: the value of `--opt encrypted=…`.
    Cipher {
        /// AES-128 in Galois/counter mode, which Docker's encrypted networks use too.
        Aes128Gcm = "aes-128-gcm",
        /// AES-256 in Galois/counter mode.
        Aes256Gcm = "aes-256-gcm",
        /// ChaCha20-Poly1305, for processors without AES instructions.
        ChaCha20Poly1305 = "chacha20-poly1305",
    }

    /// How far a key rotation has progressed.
    KeyRotationStep {
        /// No rotation is running: there is one key.
        Idle = "idle",
        /// Nodes accept the new key, but do not encrypt with it yet.
        Installed = "installed",
        /// The new key is used; the previous one is still accepted.
        Used = "used",
    }
}

impl Cipher {
    /// The key length in bytes.
    pub const fn key_len(self) -> usize {
        match self {
            Self::Aes128Gcm => 16,
            Self::Aes256Gcm | Self::ChaCha20Poly1305 => 32,
        }
    }
}

/// Key material, serialised as hexadecimal. The `Debug` output omits it.
#[derive(Clone, Eq, PartialEq)]
pub struct KeyBytes(pub Vec<u8>);

/// The keys of an encrypted network, as nodes need them.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Keyring {
    /// The cipher.
    pub cipher: Cipher,
    /// The id of the key that encrypts outgoing datagrams.
    pub active: u16,
    /// All keys that are accepted for decryption, by id.
    pub keys: BTreeMap<u16, KeyBytes>,
}

/// The keys of an encrypted network, and the state of their rotation.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct NetworkKeys {
    /// The keys that nodes need.
    pub keyring: Keyring,
    /// The state of their rotation.
    pub rotation: KeyRotation,
}

/// The state of a key rotation.
///
/// ```text
///             install          use             retire
///   ──────────────┼───────────────┼───────────────┼──────────────▶
///   idle: 1       │ installed: 1,2│ used: 2,1     │ idle: 2        nodes use the first key and accept all
///                 ╰──── grace ────╯╰──── grace ───╯
/// ```
///
/// When a node is removed ([`revoked`](Self::revoked)), the very next step installs a new key, and
/// steps are at most [`REVOCATION_GRACE`](Self::REVOCATION_GRACE) apart. The removed node's keys
/// therefore stop working within a minute, even if several nodes are removed in a row.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct KeyRotation {
    /// The last step.
    pub step: KeyRotationStep,
    /// Time of the last step.
    pub since: Timestamp,
    /// Time of the next step.
    pub due: Timestamp,
    /// The time between steps, which must be long enough for all nodes to receive the new keys.
    pub grace: Duration,
    /// Set when a removed node has all current keys, so that a new one must be installed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub revoked: bool,
}

impl KeyRotation {
    /// The time between rotations: 12 h, as in SwarmKit.
    pub const INTERVAL: Duration = Duration::from_secs(12 * 3600);
    /// Time between two steps, unless the user chooses another one.
    pub const DEFAULT_GRACE: Duration = Duration::from_secs(60);
    /// Longest time between two steps.
    pub const MAX_GRACE: Duration = Duration::from_secs(24 * 3600);
    /// The longest time between steps after a node was removed. Retiring all its keys takes up to three
    /// steps, or 54 s.
    pub const REVOCATION_GRACE: Duration = Duration::from_secs(18);

    /// The state between rotations. The next one is due after [`INTERVAL`](Self::INTERVAL).
    pub(crate) fn idle(now: Timestamp) -> Self {
        Self {
            step: KeyRotationStep::Idle,
            since: now,
            due: now.plus(Self::INTERVAL),
            grace: Self::DEFAULT_GRACE,
            revoked: false,
        }
    }

    /// Starts a rotation at a user's request. If a new key is already installed, only the grace period
    /// changes.
    pub(crate) fn start(&mut self, now: Timestamp, grace: Duration) {
        // A user can speed up a rotation that follows the removal of a node, but not slow it down.
        if self.grace <= Self::REVOCATION_GRACE {
            self.grace = self.grace.min(grace);
        } else {
            self.grace = grace;
        }

        // The caller has installed a new key, which no removed node knows.
        if self.step != KeyRotationStep::Installed {
            self.step = KeyRotationStep::Installed;
            self.since = now;
            self.revoked = false;
        }

        self.due = self.since.plus(self.grace);
    }

    /// Schedules new keys after a node was removed: immediately, or once the step in progress has
    /// reached all nodes.
    pub(crate) fn revoke(&mut self, now: Timestamp) {
        self.revoked = true;
        self.grace = self.grace.min(Self::REVOCATION_GRACE);
        self.due = match self.step {
            KeyRotationStep::Idle => now,
            KeyRotationStep::Installed | KeyRotationStep::Used => {
                let shortened = self.since.plus(Self::REVOCATION_GRACE).max(now);
                self.due.min(shortened)
            }
        };
    }

    /// Whether the next step installs a new key.
    pub(crate) fn installs_next(&self) -> bool {
        self.revoked || self.step == KeyRotationStep::Idle
    }

    /// The state after the next step.
    pub(crate) fn next(&self, now: Timestamp) -> Self {
        let due = now.plus(self.grace);
        match self.step {
            _ if self.installs_next() => Self {
                step: KeyRotationStep::Installed,
                since: now,
                due,
                revoked: false,
                ..*self
            },
            KeyRotationStep::Installed => Self {
                step: KeyRotationStep::Used,
                since: now,
                due,
                ..*self
            },
            KeyRotationStep::Idle | KeyRotationStep::Used => Self::idle(now),
        }
    }
}

impl NetworkKeys {
    /// The first key of a new network. `None` if there are too few random bytes.
    pub(crate) fn new(cipher: Cipher, random: &KeyBytes, now: Timestamp) -> Option<Self> {
        let keys = BTreeMap::from([(1, random.key(cipher)?)]);
        Some(Self {
            keyring: Keyring {
                cipher,
                active: 1,
                keys,
            },
            rotation: KeyRotation::idle(now),
        })
    }
}

impl Keyring {
    /// Adds a key that is accepted but not used yet. `None` if there are too few random bytes.
    pub(crate) fn install(&mut self, random: &KeyBytes) -> Option<()> {
        // Take the first unused id after the active one, so that `use_newest` recognises the key as newer.
        let id = std::iter::successors(Some(self.active), |id| Some(id.wrapping_add(1)))
            .find(|id| !self.keys.contains_key(id))?;
        self.keys.insert(id, random.key(self.cipher)?);
        Some(())
    }

    /// Switches to the newest key. The previous one is still accepted, but older ones are dropped
    /// because they have been unused for a whole grace period.
    pub(crate) fn use_newest(&mut self) {
        let previous = self.active;
        // Ids wrap around, so compare them like TCP sequence numbers: an id is newer if it is less than half the range
        // ahead of the active one.
        let newest = self
            .keys
            .keys()
            .map(|id| id.wrapping_sub(previous))
            .filter(|distance| *distance < u16::MAX / 2)
            .max()
            .unwrap_or(0);

        self.active = previous.wrapping_add(newest);
        self.keys
            .retain(|id, _| [self.active, previous].contains(id));
    }

    /// Drops all keys except the active one.
    pub(crate) fn retire_others(&mut self) {
        self.keys.retain(|id, _| *id == self.active);
    }
}

impl KeyBytes {
    /// Takes as many bytes as the cipher needs for a key.
    fn key(&self, cipher: Cipher) -> Option<Self> {
        self.0
            .get(..cipher.key_len())
            .map(|bytes| Self(bytes.to_vec()))
    }
}

impl Serialize for KeyBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&hex::encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for KeyBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Cow::<'de, str>::deserialize(deserializer)?;

        // The error must not contain a part of the key.
        hex::decode(text.as_bytes())
            .map(Self)
            .map_err(|_| D::Error::custom("a key is not hexadecimal"))
    }
}

impl fmt::Debug for KeyBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyBytes(..)")
    }
}
