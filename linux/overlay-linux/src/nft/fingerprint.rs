//! Fingerprints of rules and set definitions. They are stored in the kernel as user data, so that
//! we can tell what has changed without decompiling anything.

use super::ruleset::{Set, SetData};
use super::value::Type;

/// A 128-bit FNV-1a hash, stable across runs and builds on machines with the same byte order.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Fingerprint(u128);

impl Fingerprint {
    /// The fingerprint of a set's definition, without its elements.
    pub(super) fn of_definition(set: &Set) -> Self {
        // Destructure without `..`, so that adding a field forces a decision on whether to hash it.
        let Set {
            key,
            data,
            size,
            has_counters,
            timeout,
            elements: _,
        } = set;
        let text = format!("{size:?}");

        let mut hasher = Hasher::default();
        hasher.types(key, data).field(text.as_bytes());
        if *has_counters {
            hasher.field(b"counter");
        }
        if let Some(timeout) = timeout {
            hasher.field(&timeout.as_millis().to_be_bytes());
        }
        hasher.finish()
    }

    pub(super) const fn to_bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let bytes = bytes.try_into().ok()?;
        Some(Self(u128::from_be_bytes(bytes)))
    }
}

#[derive(Debug)]
pub(super) struct Hasher(u128);

impl Default for Hasher {
    fn default() -> Self {
        let mut hasher = Self(OFFSET_BASIS);
        hasher.field(&[FORMAT]);
        hasher
    }
}

impl Hasher {
    /// Adds a field with its length, so that "ab", "c" and "a", "bc" differ.
    pub(super) fn field(&mut self, bytes: &[u8]) -> &mut Self {
        for byte in (bytes.len() as u64).to_be_bytes().iter().chain(bytes) {
            self.0 = (self.0 ^ u128::from(*byte)).wrapping_mul(PRIME);
        }
        self
    }

    /// Adds the types of a set.
    pub(super) fn types(&mut self, key: &[Type], data: &SetData) -> &mut Self {
        self.field(&type_numbers(key));
        match data {
            SetData::Nothing => self.field(b"set"),
            SetData::Values(types) => self.field(b"map").field(&type_numbers(types)),
            SetData::Verdicts => self.field(b"vmap"),
        }
    }

    pub(super) const fn finish(&self) -> Fingerprint {
        Fingerprint(self.0)
    }
}

fn type_numbers(types: &[Type]) -> Vec<u8> {
    types
        .iter()
        .flat_map(|ty| ty.number().to_be_bytes())
        .collect()
}

/// Bump this whenever the input to fingerprints changes.
const FORMAT: u8 = 2;
const OFFSET_BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
const PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;
