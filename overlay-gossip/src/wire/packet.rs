//! The layers that wrap the messages in a datagram.

use bytes::Bytes;
use rand::Rng;

use super::keyring::{self, Keyring};
use super::{WireError, Writer, lzw, tag};
use crate::{Config, Key};

/// The label, encryption and compression applied to all of a cluster's messages. The default
/// applies none of them.
#[derive(Debug)]
pub struct Envelope {
    pub(super) keyring: Option<Keyring>,
    pub(super) label: Vec<u8>,
    /// Reject plain text if there are keys.
    pub(crate) verify_incoming: bool,
    /// Encrypt if there are keys.
    pub(crate) verify_outgoing: bool,
    pub(crate) compress: bool,
}

impl Default for Envelope {
    fn default() -> Self {
        Self::new(&[], "")
    }
}

impl Envelope {
    /// Creates an envelope that encrypts with the first key and decrypts with any of them. Empty
    /// `keys` disable encryption and an empty `label` disables labelling. The label is truncated to
    /// 255 bytes.
    #[must_use]
    pub fn new(keys: &[Key], label: &str) -> Self {
        let mut label = label.as_bytes().to_vec();
        label.truncate(MAX_LABEL_LEN);
        Self {
            keyring: Keyring::new(keys),
            label,
            verify_incoming: true,
            verify_outgoing: true,
            compress: false,
        }
    }

    /// The envelope that a member with this configuration uses.
    pub(crate) fn of(config: &Config) -> Self {
        Self {
            verify_incoming: config.verify_incoming,
            verify_outgoing: config.verify_outgoing,
            compress: config.compress,
            ..Self::new(&config.keys, &config.label)
        }
    }

    pub(crate) fn set_keys(&mut self, keys: &[Key]) {
        self.keyring = Keyring::new(keys);
    }

    /// The most bytes that the layers can add to a message.
    pub(crate) fn overhead(&self) -> usize {
        let label = if self.label.is_empty() {
            0
        } else {
            self.label.len() + 2
        };
        let encryption = if self.outgoing_keyring().is_some() {
            keyring::OVERHEAD
        } else {
            0
        };
        label + encryption + CHECKSUM_LEN
    }

    /// The keyring to encrypt with, unless the configuration asks for plaintext.
    pub(super) fn outgoing_keyring(&self) -> Option<&Keyring> {
        self.keyring.as_ref().filter(|_| self.verify_outgoing)
    }

    /// Wraps a message for sending as a datagram. Set `checksum` if the receiver supports
    /// checksums.
    pub(crate) fn wrap(&self, message: &[u8], checksum: bool, rng: &mut impl Rng) -> Bytes {
        // Compression can make a short message longer, in which case the original is sent.
        let compressed = self.compressed(message);
        let message = match &compressed {
            Some(compressed) if compressed.len() < message.len() => compressed,
            _ => message,
        };

        // memberlist's order of layers: compression, checksum, encryption, label.
        let mut body = Vec::with_capacity(message.len() + CHECKSUM_LEN);
        if checksum {
            body.push(tag::CRC);
            body.extend_from_slice(&crc32fast::hash(message).to_be_bytes());
        }
        body.extend_from_slice(message);

        if let Some(keyring) = self.outgoing_keyring() {
            body = keyring.seal(&body, &self.label, rng);
        }

        if self.label.is_empty() {
            return body.into();
        }

        let mut labelled = label_header(&self.label);
        labelled.extend_from_slice(&body);
        labelled.into()
    }

    /// Compresses a message, or returns `None` if compression is disabled.
    pub(super) fn compressed(&self, message: &[u8]) -> Option<Vec<u8>> {
        if self.compress {
            compress_message(message)
        } else {
            None
        }
    }

    /// Decrypts a body. `header` is the associated data: the label for a datagram, or the five-byte
    /// frame header followed by the label for a stream.
    ///
    /// # Errors
    ///
    /// [`WireError::Undecryptable`] when no key decrypts it.
    pub fn open(&self, body: &[u8], header: &[u8]) -> Result<Vec<u8>, WireError> {
        let keyring = self.keyring.as_ref().ok_or(WireError::Undecryptable)?;
        keyring.open(body, header)
    }

    /// Decrypts a datagram's body into `decrypted`. Returns `false` if it should be treated as
    /// plaintext instead.
    pub(super) fn open_into(
        &self,
        body: &[u8],
        decrypted: &mut Vec<u8>,
    ) -> Result<bool, WireError> {
        let Some(keyring) = &self.keyring else {
            return Ok(false);
        };

        match keyring.open_into(body, &self.label, decrypted) {
            Ok(()) => Ok(true),
            // While encryption is being rolled out, some members still send plaintext.
            Err(_) if !self.verify_incoming => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Combines messages into a compound message. A single message is returned unchanged.
///
/// The format allows 255 parts of up to 65,535 bytes each. Messages beyond those limits are left out.
#[must_use]
pub fn compound(messages: &[Bytes]) -> Bytes {
    if let [message] = messages {
        return message.clone();
    }

    // The layout is the type, the number of parts (filled in below), the length of each part, and the parts.
    let mut out = vec![tag::COMPOUND, 0];
    let mut bodies = Vec::new();
    let mut count = 0u8;
    for message in messages {
        let Ok(len) = u16::try_from(message.len()) else {
            continue;
        };
        if count == u8::MAX {
            break;
        }
        count += 1;
        out.extend_from_slice(&len.to_be_bytes());
        bodies.extend_from_slice(message);
    }

    if let Some(slot) = out.get_mut(1) {
        *slot = count;
    }
    out.append(&mut bodies);
    out.into()
}

/// The length that messages take as parts of a compound message.
pub(crate) fn parts_len(messages: &[Bytes]) -> usize {
    messages
        .iter()
        .map(|message| message.len() + COMPOUND_OVERHEAD)
        .sum()
}

/// Compresses a message and wraps it in a compress message.
pub(super) fn compress_message(message: &[u8]) -> Option<Vec<u8>> {
    let compressed = lzw::compress(message)?;
    let mut out = vec![tag::COMPRESS];
    let mut w = Writer(&mut out);
    w.map(2);
    w.key("Algo").uint(0);
    w.key("Buf").raw(&compressed);
    Some(out)
}

pub(super) fn label_header(label: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(label.len() + 2);
    if let Ok(len @ 1..) = u8::try_from(label.len()) {
        out.extend_from_slice(&[tag::LABEL, len]);
        out.extend_from_slice(label);
    }
    out
}

/// Removes the label, which must be the expected one.
pub(super) fn strip_label<'a>(payload: &'a [u8], expected: &[u8]) -> Result<&'a [u8], WireError> {
    let (label, body): (&[u8], _) = match payload {
        [tag::LABEL, 0, ..] => return Err(WireError::Malformed),
        [tag::LABEL, len, rest @ ..] => rest
            .split_at_checked(usize::from(*len))
            .ok_or(WireError::Truncated)?,
        _ => (&[], payload),
    };

    if label == expected {
        Ok(body)
    } else {
        Err(WireError::WrongLabel)
    }
}

/// Length that each part adds to a compound message.
pub(crate) const COMPOUND_OVERHEAD: usize = 2;

/// A label's length is sent as one byte.
pub(crate) const MAX_LABEL_LEN: usize = 255;

/// The type byte and a CRC-32.
const CHECKSUM_LEN: usize = 5;
