//! Stands in for the ciphers in a build without the feature `encryption`.

use rand::Rng;

use crate::{Key, WireError};

/// No [`Key`] can be created in this build, so neither can a keyring.
#[derive(Debug)]
pub(crate) enum Keyring {}

impl Keyring {
    pub(crate) fn new(keys: &[Key]) -> Option<Self> {
        assert!(keys.is_empty(), "`Key::new` refuses all keys");
        None
    }

    pub(crate) fn seal(&self, _plain: &[u8], _aad: &[u8], _rng: &mut impl Rng) -> Vec<u8> {
        match *self {}
    }

    pub(crate) fn open(&self, _sealed: &[u8], _aad: &[u8]) -> Result<Vec<u8>, WireError> {
        match *self {}
    }

    pub(crate) fn open_into(
        &self,
        _sealed: &[u8],
        _aad: &[u8],
        _plain: &mut Vec<u8>,
    ) -> Result<(), WireError> {
        match *self {}
    }
}
