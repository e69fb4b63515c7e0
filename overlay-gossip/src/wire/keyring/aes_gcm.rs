//! AES-GCM encryption in memberlist's format.

use std::fmt;

use aws_lc_rs::aead::{
    AES_128_GCM, AES_192_GCM, AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey,
};
use aws_lc_rs::{hkdf, hmac};
use rand::Rng;

use super::OVERHEAD;
use crate::{Key, WireError};

/// At least one key, prepared for use.
pub(crate) struct Keyring {
    keys: Vec<LessSafeKey>,
    /// Derived from the first key.
    nonce_key: hmac::Key,
}

impl Keyring {
    /// Returns `None` if there are no keys.
    pub(crate) fn new(keys: &[Key]) -> Option<Self> {
        Some(Self {
            nonce_key: nonce_key(keys.first()?),
            keys: keys.iter().map(cipher).collect(),
        })
    }

    /// Encrypts to `version nonce ciphertext tag` using format version 1.
    pub(crate) fn seal(&self, plain: &[u8], aad: &[u8], rng: &mut impl Rng) -> Vec<u8> {
        let mut random = [0; NONCE_LEN];
        rng.fill_bytes(&mut random);

        // A VM that is restored from a memory snapshot repeats its random numbers, and two different
        // messages with one nonce break GCM. The nonce therefore also depends on the message.
        let mut mac = hmac::Context::with_key(&self.nonce_key);
        mac.update(&random);
        mac.update(&(aad.len() as u64).to_be_bytes());
        mac.update(aad);
        mac.update(plain);

        let nonce = *mac
            .sign()
            .as_ref()
            .first_chunk()
            .expect("SHA-256 is longer than a nonce");
        self.seal_with(plain, aad, nonce)
    }

    /// As [`seal`](Self::seal), with a given nonce.
    pub(crate) fn seal_with(&self, plain: &[u8], aad: &[u8], nonce: [u8; NONCE_LEN]) -> Vec<u8> {
        let key = self.keys.first().expect("a keyring has a key");
        let mut body = plain.to_vec();
        key.seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(aad),
            &mut body,
        )
        .expect("a message is far shorter than GCM's limit of 64 GiB");

        let mut sealed = Vec::with_capacity(plain.len() + OVERHEAD);
        sealed.push(VERSION);
        sealed.extend_from_slice(&nonce);
        sealed.append(&mut body);
        sealed
    }

    /// Tries each key in turn. Accepts format version 1, and version 0 with its padded plaintext.
    pub(crate) fn open(&self, sealed: &[u8], aad: &[u8]) -> Result<Vec<u8>, WireError> {
        let mut plain = Vec::new();
        self.open_into(sealed, aad, &mut plain)?;
        Ok(plain)
    }

    /// As [`open`](Self::open), into an existing buffer.
    pub(crate) fn open_into(
        &self,
        sealed: &[u8],
        aad: &[u8],
        plain: &mut Vec<u8>,
    ) -> Result<(), WireError> {
        let Some((&version, rest)) = sealed.split_first() else {
            return Err(WireError::Truncated);
        };
        let Some((nonce, body)) = rest.split_first_chunk::<NONCE_LEN>() else {
            return Err(WireError::Truncated);
        };
        if version > VERSION {
            return Err(WireError::Undecryptable);
        }

        for key in &self.keys {
            // Decryption works in place and a failed attempt may clobber the buffer, so start from a fresh copy for
            // each key.
            plain.clear();
            plain.extend_from_slice(body);
            let nonce = Nonce::assume_unique_for_key(*nonce);
            let Ok(opened) = key.open_in_place(nonce, Aad::from(aad), plain) else {
                continue;
            };

            let len = opened.len();
            plain.truncate(len);
            if version == 0 {
                remove_padding(plain)?;
            }
            return Ok(());
        }

        Err(WireError::Undecryptable)
    }
}

fn nonce_key(key: &Key) -> hmac::Key {
    hkdf::Salt::new(hkdf::HKDF_SHA256, &[])
        .extract(key.as_bytes())
        .expand(&[b"overlay-gossip nonce"], hmac::HMAC_SHA256)
        .expect("HKDF can produce one block")
        .into()
}

fn cipher(key: &Key) -> LessSafeKey {
    let algorithm = match key.as_bytes().len() {
        16 => &AES_128_GCM,
        24 => &AES_192_GCM,
        _ => &AES_256_GCM,
    };
    LessSafeKey::new(
        UnboundKey::new(algorithm, key.as_bytes()).expect("`Key` has checked the length"),
    )
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keyring({} keys)", self.keys.len())
    }
}

/// Removes PKCS #7 padding: its last byte is its length, at most one AES block.
fn remove_padding(plain: &mut Vec<u8>) -> Result<(), WireError> {
    let padding = usize::from(plain.last().copied().unwrap_or(0));
    if padding == 0 || padding > 16 || padding > plain.len() {
        return Err(WireError::Undecryptable);
    }

    plain.truncate(plain.len() - padding);
    Ok(())
}

const VERSION: u8 = 1;

#[cfg(test)]
mod tests {
    use rand::{SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn different_messages_get_different_nonces_from_a_restored_generator() {
        let keyring = Keyring::new(&[Key::new([9; 16]).unwrap()]).unwrap();
        let messages = [
            (1, "ab", ""),
            (1, "ac", ""),
            (1, "ab", "c"),
            (1, "b", "a"),
            (2, "ab", ""),
        ];

        let nonces = messages.map(|(seed, plain, aad)| {
            let mut rng = StdRng::seed_from_u64(seed);
            let sealed = keyring.seal(plain.as_bytes(), aad.as_bytes(), &mut rng);
            sealed[1..=NONCE_LEN].to_vec()
        });
        assert_eq!(
            std::collections::BTreeSet::from(nonces).len(),
            messages.len()
        );
    }

    /// Test cases 7 to 10 of the GCM specification that SP 800-38D cites.
    #[test]
    fn aes_192_passes_the_official_tests() {
        let key = "feffe9928665731c6d6a8f9467308308feffe9928665731c";
        let iv = "cafebabefacedbaddecaf888";
        let plain = "d9313225f88406e5a55909c5aff5269a86a7a9531534f7da2e4c303d8a318a721c3c0c95956809532fcf0e2449a6b525\
                     b16aedf5aa0de657ba637b391aafd255";
        let sealed = "3980ca0b3c00e841eb06fac4872a2757859e1ceaa6efd984628593b40ca1e19c7d773d00c144c525ac619d18c84a3f47\
                      18e2448b2fe324d9ccda2710acade256";
        let zero_key = "00".repeat(24);
        let zero_iv = "00".repeat(12);
        let zeros = "00".repeat(16);
        let aad = "feedfacedeadbeeffeedfacedeadbeefabaddad2";

        let cases = [
            (
                &*zero_key,
                &*zero_iv,
                "",
                "",
                "",
                "cd33b28ac773f74ba00ed1f312572435",
            ),
            (
                &zero_key,
                &zero_iv,
                "",
                &zeros,
                "98e7247c07f0fe411c267e4384b0f600",
                "2ff58d80033927ab8ef4d4587514f0fb",
            ),
            (
                key,
                iv,
                "",
                plain,
                sealed,
                "9924a7c8587336bfb118024db8674a14",
            ),
            (
                key,
                iv,
                aad,
                &plain[..120],
                &sealed[..120],
                "2519498e80f1478f37ba55bd6d27618c",
            ),
        ];

        for (key, iv, aad, plain, sealed, tag) in cases {
            let ring =
                Keyring::new(&[Key::new([9; 16]).unwrap(), Key::new(hex(key)).unwrap()]).unwrap();
            let only = Keyring::new(&[Key::new(hex(key)).unwrap()]).unwrap();
            let iv: [u8; NONCE_LEN] = hex(iv).try_into().unwrap();
            let expected = [vec![VERSION], iv.to_vec(), hex(sealed), hex(tag)].concat();

            assert_eq!(only.seal_with(&hex(plain), &hex(aad), iv), expected);
            assert_eq!(ring.open(&expected, &hex(aad)).unwrap(), hex(plain));
            assert_eq!(
                ring.open(&expected, b"other"),
                Err(WireError::Undecryptable)
            );

            let mut broken = expected;
            *broken.last_mut().unwrap() ^= 1;
            assert_eq!(ring.open(&broken, &hex(aad)), Err(WireError::Undecryptable));
        }
    }

    fn hex(text: &str) -> Vec<u8> {
        (0..text.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap())
            .collect()
    }
}
