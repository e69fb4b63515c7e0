//! Derives per-sender datagram keys from a network key (`sealed-vxlan.md` §3).

use std::net::{IpAddr, Ipv6Addr};

use aws_lc_rs::aead::{Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, Prk, Salt};

use super::header::Header;
use super::key::SealKey;

/// The source address of a datagram. It is mixed into the key derivation so that no two nodes share
/// a datagram key.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(super) struct SenderAddr(u128);

/// A network key, prepared for the derivation of datagram keys.
#[derive(Clone, Debug)]
pub(super) struct PreparedKey {
    key: SealKey,
    prk: Prk,
}

/// The key for one epoch of a sender's session. An epoch lasts [`DatagramKey::MAX_DATAGRAMS`]
/// datagrams.
#[derive(Debug)]
pub(super) struct DatagramKey {
    epoch: u64,
    key: LessSafeKey,
}

impl SenderAddr {
    #[inline]
    pub(super) const fn new(addr: IpAddr) -> Self {
        // An IPv4 address and its IPv4-mapped IPv6 form must derive the same key.
        Self(match addr {
            IpAddr::V4(addr) => addr.to_ipv6_mapped().to_bits(),
            IpAddr::V6(addr) => addr.to_bits(),
        })
    }

    pub(super) const fn is_unspecified(self) -> bool {
        Ipv6Addr::from_bits(self.0).to_canonical().is_unspecified()
    }
}

impl PreparedKey {
    pub(super) fn new(key: &SealKey) -> Self {
        Self {
            prk: Salt::new(HKDF_SHA256, &[]).extract(key.bytes()),
            key: key.clone(),
        }
    }

    pub(super) fn is(&self, key: &SealKey) -> bool {
        self.key == *key
    }

    /// Derives the key of a datagram with this sender and header.
    pub(super) fn derive(&self, sender: SenderAddr, header: &Header) -> DatagramKey {
        let algorithm = self.key.algorithm();
        let epoch = DatagramKey::epoch_of(header.counter);

        // Every field has a fixed length, so different inputs cannot concatenate to the same HKDF info.
        let info: [&[u8]; 7] = [
            LABEL,
            &[algorithm.number()],
            &header.vni.to_be_bytes(),
            &header.key_id.get().to_be_bytes(),
            &sender.0.to_be_bytes(),
            &header.session.get().to_be_bytes(),
            &epoch.to_be_bytes(),
        ];

        let okm = self
            .prk
            .expand(&info, algorithm.aead())
            .expect("a key is shorter than 255 hashes");
        DatagramKey {
            epoch,
            key: LessSafeKey::new(UnboundKey::from(okm)),
        }
    }
}

impl DatagramKey {
    /// The AES-GCM confidentiality limit from RFC 9001 §6.6, which holds for any datagram length.
    const MAX_DATAGRAMS: u64 = 1 << 23;

    const fn epoch_of(counter: u64) -> u64 {
        counter / Self::MAX_DATAGRAMS
    }

    /// Whether the key belongs to the epoch of this counter.
    #[inline]
    pub(super) const fn is_for(&self, counter: u64) -> bool {
        self.epoch == Self::epoch_of(counter)
    }

    pub(super) const fn is_newer_than(&self, other: &Self) -> bool {
        self.epoch > other.epoch
    }

    /// Encrypts a frame in place and returns the tag, or `None` if the frame is too long for the
    /// cipher.
    #[inline]
    pub(super) fn seal(
        &self,
        header: &[u8; Header::LEN],
        counter: u64,
        frame: &mut [u8],
    ) -> Option<[u8; 16]> {
        let tag = self
            .key
            .seal_in_place_separate_tag(nonce(counter), Aad::from(header), frame)
            .ok()?;
        tag.as_ref().first_chunk().copied()
    }

    /// Decrypts `body` in place and returns the frame. If authentication fails, returns `None` and
    /// leaves `body` overwritten.
    #[inline]
    pub(super) fn open<'p>(
        &self,
        header: &[u8; Header::LEN],
        counter: u64,
        body: &'p mut [u8],
    ) -> Option<&'p mut [u8]> {
        self.key
            .open_in_place(nonce(counter), Aad::from(header), body)
            .ok()
    }
}

/// The counter alone makes the nonce unique, because every sender and session has its own key.
fn nonce(counter: u64) -> Nonce {
    let [a, b, c, d, e, f, g, h] = counter.to_be_bytes();
    Nonce::assume_unique_for_key([0, 0, 0, 0, a, b, c, d, e, f, g, h])
}

const LABEL: &[u8] = b"sealed vxlan 1";
