use std::{collections::BTreeMap, fmt, net::IpAddr};

use overlay_core::{
    Vni,
    seal::{Algorithm, KeyError, KeyId, Seal, SealKey, Session},
};

/// The keys of an encrypted network. `Debug` does not show them, but `serde` writes them in plain
/// text.
///
/// To rotate a key without losing packets, first accept the new key, then send with it, and finally
/// drop the old one. Complete each step on all hosts before starting the next.
///
/// ```
/// use overlay_dataplane::{Algorithm, Keyring};
///
/// let old = [1; 16]; // use random bytes
/// let new = [2; 16];
/// let first = Keyring::new(Algorithm::Aes128Gcm, 1, &old)?.accept(2, &new)?;
/// let second = Keyring::new(Algorithm::Aes128Gcm, 2, &new)?.accept(1, &old)?;
/// let third = Keyring::new(Algorithm::Aes128Gcm, 2, &new)?;
/// # Ok::<(), overlay_dataplane::KeyError>(())
/// ```
#[derive(Clone, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(try_from = "UncheckedKeyring"))]
pub struct Keyring {
    algorithm: Algorithm,
    active: u16,
    keys: BTreeMap<u16, Vec<u8>>,
}

impl Keyring {
    /// A keyring that encrypts and decrypts with this key.
    ///
    /// # Errors
    ///
    /// Fails if the key is not [`Algorithm::key_len`] bytes long.
    pub fn new(algorithm: Algorithm, id: u16, key: &[u8]) -> Result<Self, KeyError> {
        let empty = Self {
            algorithm,
            active: id,
            keys: BTreeMap::new(),
        };
        empty.accept(id, key)
    }

    /// Adds a key for decrypting incoming packets, replacing any key with the same id.
    ///
    /// # Errors
    ///
    /// Fails if the key is not [`Algorithm::key_len`] bytes long.
    pub fn accept(mut self, id: u16, key: &[u8]) -> Result<Self, KeyError> {
        SealKey::new(self.algorithm, key)?;
        self.keys.insert(id, key.to_vec());
        Ok(self)
    }

    /// Decrypts the UDP payload of a captured tunnel packet in place, and returns its Ethernet frame.
    /// `sender` is the [VTEP](super::Host::vtep) of the host that sent it. Returns `None` if the packet
    /// is corrupt or belongs to another network.
    ///
    /// This is meant for diagnosis only: it is slow, and does not detect replays.
    #[must_use]
    pub fn decrypt_capture<'p>(
        &self,
        vni: Vni,
        sender: IpAddr,
        payload: &'p mut [u8],
    ) -> Option<&'p [u8]> {
        // This `Seal` never encrypts, so its own address and session do not matter.
        let mut seal = Seal::new(sender, Session::new(1));
        seal.set_keys(vni, self.active(), &self.seal_keys().ok()?)
            .ok()?;
        Some(seal.open(sender, payload).ok()?.into_frame())
    }

    /// The id of the key that encrypts.
    pub(crate) const fn active(&self) -> KeyId {
        KeyId::new(self.active)
    }

    pub(crate) fn seal_keys(&self) -> Result<BTreeMap<KeyId, SealKey>, KeyError> {
        self.keys
            .iter()
            .map(|(id, key)| Ok((KeyId::new(*id), SealKey::new(self.algorithm, key)?)))
            .collect()
    }
}

/// A deserialized keyring whose keys may have the wrong length, or whose active key may be missing.
#[cfg(feature = "serde")]
#[derive(serde::Deserialize)]
struct UncheckedKeyring {
    algorithm: Algorithm,
    active: u16,
    keys: BTreeMap<u16, Vec<u8>>,
}

#[cfg(feature = "serde")]
impl TryFrom<UncheckedKeyring> for Keyring {
    type Error = String;

    fn try_from(unchecked: UncheckedKeyring) -> Result<Self, String> {
        let UncheckedKeyring {
            algorithm,
            active,
            keys,
        } = unchecked;
        if !keys.contains_key(&active) {
            return Err(format!("the active key {active} is not in the keyring"));
        }
        for (id, key) in &keys {
            SealKey::new(algorithm, key).map_err(|error| format!("key {id}: {error}"))?;
        }
        Ok(Self {
            algorithm,
            active,
            keys,
        })
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keyring")
            .field("algorithm", &self.algorithm)
            .field("active", &self.active)
            .field("ids", &self.keys.keys())
            .finish()
    }
}
