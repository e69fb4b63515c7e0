//! Encryption of records on disk.

use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::hmac;

use crate::clock;

/// Encrypts and authenticates records with ChaCha20-Poly1305.
///
/// ```text
///   record = salt (16 bytes) | nonce (8) | ciphertext and tag (16)
///   key    = HMAC-SHA256(data key, purpose | salt)
/// ```
///
/// Each record gets its salt and nonce from the kernel. A counter would repeat in a VM that is restored from
/// a memory snapshot.
pub(crate) struct Sealer {
    data_key: hmac::Key,
    purpose: &'static str,
}

impl Sealer {
    /// `purpose` provides domain separation between different kinds of file.
    pub(crate) fn new(data_key: &[u8; 32], purpose: &'static str) -> Self {
        let data_key = hmac::Key::new(hmac::HMAC_SHA256, data_key);
        Self { data_key, purpose }
    }

    /// Encrypts a record. It can only be opened under the same `name`.
    pub(crate) fn seal(&self, name: &[u8], record: &[u8]) -> Vec<u8> {
        let salt: [u8; SALT_LEN] = clock::random();
        let nonce: [u8; 8] = clock::random();

        let mut sealed =
            Vec::with_capacity(HEADER_LEN + record.len() + CHACHA20_POLY1305.tag_len());
        sealed.extend_from_slice(&salt);
        sealed.extend_from_slice(&nonce);
        sealed.extend_from_slice(record);

        // The name is authenticated, so that a record cannot be moved to another name.
        let (_, text) = sealed.split_at_mut(HEADER_LEN);
        let tag = self
            .key(salt)
            .seal_in_place_separate_tag(padded(nonce), Aad::from(name), text)
            .expect("records are shorter than 256 GiB");
        sealed.extend_from_slice(tag.as_ref());
        sealed
    }

    /// Decrypts a record. Returns `None` if it is corrupt, or was sealed with a different key or name.
    pub(crate) fn open(&self, name: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let (salt, rest) = sealed.split_first_chunk::<SALT_LEN>()?;
        let (nonce, text) = rest.split_first_chunk::<8>()?;

        let mut text = text.to_vec();
        let len = self
            .key(*salt)
            .open_in_place(padded(*nonce), Aad::from(name), &mut text)
            .ok()?
            .len();
        text.truncate(len);
        Some(text)
    }

    fn key(&self, salt: [u8; SALT_LEN]) -> LessSafeKey {
        let derived = hmac::sign(&self.data_key, &[self.purpose.as_bytes(), &salt].concat());
        let key = UnboundKey::new(&CHACHA20_POLY1305, derived.as_ref())
            .expect("HMAC-SHA256 has the length of the key");
        LessSafeKey::new(key)
    }
}

fn padded([a, b, c, d, e, f, g, h]: [u8; 8]) -> Nonce {
    Nonce::assume_unique_for_key([0, 0, 0, 0, a, b, c, d, e, f, g, h])
}

const SALT_LEN: usize = 16;
const HEADER_LEN: usize = SALT_LEN + 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_key_purpose_and_name_open_a_record() {
        let sealer = Sealer::new(&[1; 32], "log");
        let records: Vec<Vec<u8>> = (0..3).map(|_| sealer.seal(b"name", b"secret")).collect();
        assert!(records[0] != records[1] && !records[0].windows(6).any(|part| part == b"secret"));

        for record in &records {
            assert_eq!(open([1; 32], "log", b"name", record).unwrap(), b"secret");
            assert_eq!(open([2; 32], "log", b"name", record), None);
            assert_eq!(open([1; 32], "key", b"name", record), None);
            assert_eq!(open([1; 32], "log", b"mane", record), None);
            for at in 0..record.len() {
                let mut damaged = record.clone();
                damaged[at] ^= 1;
                assert_eq!(open([1; 32], "log", b"name", &damaged), None);
                assert_eq!(open([1; 32], "log", b"name", &record[..at]), None);
            }
        }
    }

    #[test]
    fn no_two_records_share_a_key() {
        let sealer = Sealer::new(&[1; 32], "log");
        let [first, second] = [b"a", b"b"].map(|record| sealer.seal(b"name", record));
        assert_ne!(first[..SALT_LEN], second[..SALT_LEN]);
    }

    fn open(key: [u8; 32], purpose: &'static str, name: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        Sealer::new(&key, purpose).open(name, sealed)
    }
}
