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
        /// AES-128 in Galois/counter mode, as Docker's encrypted networks.
        Aes128Gcm = "aes-128-gcm",
        /// AES-256 in Galois/counter mode.
        Aes256Gcm = "aes-256-gcm",
        /// ChaCha20-Poly1305, for processors without AES instructions.
        ChaCha20Poly1305 = "chacha20-poly1305",
    }

    /// The last step of a key rotation.
    KeyRotationStep {
        /// No rotation is running: there is one key.
        Idle = "idle",
        /// There is a new key; nodes accept it and do not use it yet.
        Installed = "installed",
        /// The new key is used; the previous one is still accepted.
        Used = "used",
    }
}

impl Cipher {
    /// Bytes of a key.
    pub const fn key_len(self) -> usize {
        match self {
            Self::Aes128Gcm => 16,
            Self::Aes256Gcm | Self::ChaCha20Poly1305 => 32,
        }
    }
}

/// The bytes of a key; hexadecimal in JSON. Its `Debug` hides them.
#[derive(Clone, Eq, PartialEq)]
pub struct KeyBytes(pub Vec<u8>);

/// The keys of an encrypted network, as nodes need them.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Keyring {
    /// The cipher.
    pub cipher: Cipher,
    /// The id of the key that seals datagrams.
    pub active: u16,
    /// All keys that open datagrams, by id.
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
/// After the removal of a node ([`revoked`](Self::revoked)) the next key is installed with the next
/// step, and steps follow each other within [`REVOCATION_GRACE`](Self::REVOCATION_GRACE). So keys
/// that the node knows are not accepted for longer than a minute, also if nodes are removed one
/// after another.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct KeyRotation {
    /// The last step.
    pub step: KeyRotationStep,
    /// Time of the last step.
    pub since: Timestamp,
    /// Time of the next step.
    pub due: Timestamp,
    /// Time between two steps, in which all nodes get the new keys.
    pub grace: Duration,
    /// A removed node knows all keys: another one has to be installed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub revoked: bool,
}

impl KeyRotation {
    /// Time between two rotations. 12 h, as SwarmKit.
    pub const INTERVAL: Duration = Duration::from_secs(12 * 3600);
    /// Time between two steps, unless the user chooses another one.
    pub const DEFAULT_GRACE: Duration = Duration::from_secs(60);
    /// Longest time between two steps.
    pub const MAX_GRACE: Duration = Duration::from_secs(24 * 3600);
    /// Longest time between two steps after the removal of a node. It takes up to three steps until
    /// no key is accepted that the node knows: 54 s.
    pub const REVOCATION_GRACE: Duration = Duration::from_secs(18);

    /// No rotation is running; the next one begins after [`INTERVAL`](Self::INTERVAL).
    pub(crate) fn idle(now: Timestamp) -> Self {
        Self {
            step: KeyRotationStep::Idle,
            since: now,
            due: now.plus(Self::INTERVAL),
            grace: Self::DEFAULT_GRACE,
            revoked: false,
        }
    }

    /// A user starts a rotation, or changes the grace period of the one whose key is installed.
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

    /// A removed node knows all keys. They are replaced at once, or as soon as all nodes have the
    /// key that was installed last.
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
        let mut ids = std::iter::successors(Some(self.active), |id| Some(id.wrapping_add(1)));
        let id = ids.find(|id| !self.keys.contains_key(id))?;
        self.keys.insert(id, random.key(self.cipher)?);
        Some(())
    }

    /// Uses the key that was installed last. Keeps the previous one; older ones have been out of
    /// use for a grace period.
    pub(crate) fn use_newest(&mut self) {
        let previous = self.active;
        // Ids wrap around. Those up to half of the range ahead of the active one are newer.
        let distances = self.keys.keys().map(|id| id.wrapping_sub(previous));
        let newest = distances
            .filter(|distance| *distance < u16::MAX / 2)
            .max()
            .unwrap_or(0);

        self.active = previous.wrapping_add(newest);
        self.keys
            .retain(|id, _| [self.active, previous].contains(id));
    }

    /// Keeps the key that is used.
    pub(crate) fn retire_others(&mut self) {
        self.keys.retain(|id, _| *id == self.active);
    }
}

impl KeyBytes {
    /// The first bytes, as many as the cipher needs.
    fn key(&self, cipher: Cipher) -> Option<Self> {
        self.0
            .get(..cipher.key_len())
            .map(|bytes| Self(bytes.to_vec()))
    }
}

impl Serialize for KeyBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let digits: Vec<String> = self.0.iter().map(|byte| format!("{byte:02x}")).collect();
        serializer.serialize_str(&digits.concat())
    }
}

impl<'de> Deserialize<'de> for KeyBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Cow::<'de, str>::deserialize(deserializer)?;
        let bytes: Option<Vec<u8>> = text.as_bytes().chunks(2).map(parse_hex_byte).collect();

        // The error must not contain the key.
        bytes
            .map(Self)
            .ok_or_else(|| D::Error::custom("a key is not hexadecimal"))
    }
}

fn parse_hex_byte(digits: &[u8]) -> Option<u8> {
    if digits.len() != 2 {
        return None;
    }
    u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
}

impl fmt::Debug for KeyBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyBytes(..)")
    }
}
