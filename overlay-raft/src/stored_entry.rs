//! The format of entries in a [`RedbLog`](crate::RedbLog): compressed if that makes them smaller.

use std::borrow::Cow;

use bytes::Bytes;

use crate::codec::{Decode, put_entry};
use crate::log::{Entry, MAX_COMMAND_LEN};
use crate::{DecodeError, log::MAX_CONTEXT_LEN};

/// Encodes an entry. `buffer` is overwritten.
pub(crate) fn encode<'b>(entry: &Entry, buffer: &'b mut Vec<u8>) -> Cow<'b, [u8]> {
    buffer.clear();
    put_entry(buffer, entry);
    if buffer.len() < MIN_LEN {
        return buffer.as_slice().into();
    }

    let mut compressed = vec![COMPRESSED];
    compressed.extend(lz4_flex::block::compress_prepend_size(buffer));
    if compressed.len() < buffer.len() {
        compressed.into()
    } else {
        buffer.as_slice().into()
    }
}

/// Decodes the result of [`encode`].
pub(crate) fn decode(mut stored: Bytes) -> Result<Entry, DecodeError> {
    let Some(compressed) = stored.strip_prefix(&[COMPRESSED]) else {
        return stored.take_entry();
    };

    let (len, block) = lz4_flex::block::uncompressed_size(compressed).map_err(|_| INVALID)?;
    if len > MAX_LEN {
        return Err(DecodeError::TooLong);
    }

    let decompressed = lz4_flex::block::decompress(block, len).map_err(|_| INVALID)?;
    Bytes::from(decompressed).take_entry()
}

const INVALID: DecodeError = DecodeError::Invalid {
    field: "compressed entry",
};

/// Marks a compressed entry. Uncompressed ones start with an index below 2⁶¹, so never with this
/// byte.
const COMPRESSED: u8 = 0xff;
/// Shorter entries are not compressed.
const MIN_LEN: usize = 128;
/// Maximum length of an encoded entry.
const MAX_LEN: usize = MAX_COMMAND_LEN + MAX_CONTEXT_LEN;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::Payload;

    #[test]
    fn repeated_texts_need_little_space() {
        let steps: Vec<String> = (0..100)
            .map(|task| format!(r#"{{"Create":{{"task":{task},"slot":1}}}}"#))
            .collect();
        for (command, max_percent) in [(steps.concat(), 40), ("short".to_owned(), 100)] {
            let entry = Entry {
                index: 5,
                term: 2,
                payload: Payload::Command(command.into()),
            };
            let mut buffer = Vec::new();
            let stored = encode(&entry, &mut buffer).into_owned();
            assert!(
                stored.len() * 100 <= buffer.len() * max_percent,
                "{} of {}",
                stored.len(),
                buffer.len()
            );
            assert_eq!(decode(stored.into()).unwrap(), entry);
        }
    }

    #[test]
    fn damaged_entries_are_rejected() {
        let too_long = [&[COMPRESSED][..], &u32::MAX.to_le_bytes(), &[0; 100]].concat();
        for damaged in [&[][..], &[COMPRESSED], &[COMPRESSED, 1, 0, 0, 0], &too_long] {
            assert!(decode(Bytes::copy_from_slice(damaged)).is_err());
        }
    }
}
