//! LZW as Go's `compress/lzw` writes it: least significant bit first, literals of 8 bits, codes of
//! 9 to 12 bits.

use std::fmt;
use std::sync::{Mutex, PoisonError};

use weezl::decode::Decoder;
use weezl::encode::Encoder;
use weezl::{BitOrder, LzwStatus};

use super::WireError;

/// Keeps its table between messages, and allocates it only when the first one arrives.
///
/// The mutex is never locked. It keeps the public types that contain this one `Sync` and unwind
/// safe, which weezl's decoder is not.
#[derive(Default)]
pub(crate) struct Decompressor(Option<Mutex<Decoder>>);

impl Decompressor {
    /// Decompresses into the start of `out`, whose length is the limit, and returns the length of
    /// the output.
    pub(crate) fn decompress_into(
        &mut self,
        mut compressed: &[u8],
        out: &mut [u8],
    ) -> Result<usize, WireError> {
        let decoder = self
            .0
            .get_or_insert_with(|| Decoder::new(BitOrder::Lsb, LITERAL_BITS).into())
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner);
        decoder.reset();

        let mut len = 0;
        let mut empty_steps = 0;
        loop {
            let (_, free_space) = out.split_at_mut(len);
            let step = decoder.decode_bytes(compressed, free_space);
            (_, compressed) = compressed.split_at(step.consumed_in);
            len += step.consumed_out;

            // Each of a run of clear codes makes weezl rebuild its table. No encoder writes such a
            // run, and the limit on the output would not bound the time that it takes.
            empty_steps += usize::from(step.consumed_out == 0);
            if empty_steps > MAX_EMPTY_STEPS {
                return Err(WireError::Malformed);
            }

            match step.status.map_err(|_| WireError::Malformed)? {
                LzwStatus::Ok => {}
                LzwStatus::Done => return Ok(len),
                LzwStatus::NoProgress if len == out.len() => return Err(WireError::Limit),
                LzwStatus::NoProgress => return Err(WireError::Truncated),
            }
        }
    }
}

impl fmt::Debug for Decompressor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Decompressor").finish_non_exhaustive()
    }
}

pub(crate) fn compress(plain: &[u8]) -> Option<Vec<u8>> {
    Encoder::new(BitOrder::Lsb, LITERAL_BITS).encode(plain).ok()
}

/// Decompresses at most `max_len` bytes.
pub(crate) fn decompress(compressed: &[u8], max_len: usize) -> Result<Vec<u8>, WireError> {
    let mut decompressor = Decompressor::default();

    // The limit can be many megabytes, so start with a buffer that suffices for most messages.
    let mut capacity = compressed.len().max(1).saturating_mul(USUAL_MAX_RATIO);
    loop {
        let mut out = vec![0; capacity.min(max_len)];
        match decompressor.decompress_into(compressed, &mut out) {
            Ok(len) => {
                out.truncate(len);
                return Ok(out);
            }
            Err(WireError::Limit) if capacity < max_len => capacity = capacity.saturating_mul(2),
            Err(error) => return Err(error),
        }
    }
}

const LITERAL_BITS: u8 = 8;
const USUAL_MAX_RATIO: usize = 4;
/// A valid message has a few steps without output, at its start and its end.
const MAX_EMPTY_STEPS: usize = 16;

#[cfg(test)]
mod tests {
    use std::panic::{RefUnwindSafe, UnwindSafe};

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn decompression_inverts_compression(plain in vec(0u8..4, 0..6_000), wide: Vec<u8>) {
            for plain in [plain, wide] {
                let compressed = compress(&plain).unwrap();
                prop_assert_eq!(decompress(&compressed, plain.len()).unwrap(), &*plain);

                if let Some(too_short) = plain.len().checked_sub(1) {
                    prop_assert_eq!(decompress(&compressed, too_short), Err(WireError::Limit));
                }
            }
        }
    }

    #[test]
    fn the_buffer_grows_with_the_output_and_not_with_the_limit() {
        let plain = vec![7; 100_000];
        let decompressed = decompress(&compress(&plain).unwrap(), usize::MAX).unwrap();

        assert_eq!(decompressed, plain);
        assert!(decompressed.capacity() <= 2 * plain.len());
    }

    #[test]
    fn a_bad_message_does_not_affect_the_next_one() {
        let good = compress(b"banana").unwrap();
        let too_long = compress(&[7; 100]).unwrap();
        let clear_codes = [0, 1, 2, 4, 8, 16, 32, 64, 128].repeat(10);
        let mut decompressor = Decompressor::default();
        let mut out = [0; 10];

        for (bad, error) in [
            (&[][..], WireError::Truncated),
            (&good[..good.len() - 1], WireError::Truncated),
            (&[0xff, 0xff], WireError::Malformed),
            (&clear_codes, WireError::Malformed),
            (&too_long, WireError::Limit),
        ] {
            assert_eq!(decompressor.decompress_into(bad, &mut out), Err(error));
            assert_eq!(decompressor.decompress_into(&good, &mut out), Ok(6));
            assert_eq!(&out[..6], b"banana");
        }
    }

    // Public types contain a decompressor, so losing one of these traits would break semver.
    const _: () = has_auto_traits::<Decompressor>();

    const fn has_auto_traits<T: Send + Sync + UnwindSafe + RefUnwindSafe>() {}
}
