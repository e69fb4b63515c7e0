//! LZW as Go's `compress/lzw` writes it: least significant bit first, literals of 8 bits, codes of
//! 9 to 12 bits.
//!
//! ```text
//!   0..=255 a byte │ 256 clear the table │ 257 end │ 258.. a sequence of earlier output and one more byte
//! ```
//!
//! Every code refers to a range of earlier output, so the table stores positions instead of bytes.
//! That lets us compute the decompressed length, and reject an oversized message, before writing
//! anything.

use weezl::BitOrder;

use super::WireError;

pub(crate) fn compress(plain: &[u8]) -> Option<Vec<u8>> {
    weezl::encode::Encoder::new(BitOrder::Lsb, 8)
        .encode(plain)
        .ok()
}

/// Decompresses at most `max_len` bytes.
pub(crate) fn decompress(
    compressed: &[u8],
    max_len: usize,
    table: &mut Table,
) -> Result<Vec<u8>, WireError> {
    let mut out = vec![0; decompressed_len(compressed, max_len, table)?];
    decompress_into(compressed, &mut out, table)?;
    Ok(out)
}

/// The length of the output, at most `max_len`.
pub(crate) fn decompressed_len(
    compressed: &[u8],
    max_len: usize,
    table: &mut Table,
) -> Result<usize, WireError> {
    let mut decoder = Decoder::new(compressed, table);
    while decoder.next()?.is_some() {
        if decoder.out_len > max_len {
            return Err(WireError::Limit);
        }
    }
    Ok(decoder.out_len)
}

/// Decompresses into a buffer of the right length.
pub(crate) fn decompress_into(
    compressed: &[u8],
    out: &mut [u8],
    table: &mut Table,
) -> Result<(), WireError> {
    let mut decoder = Decoder::new(compressed, table);
    let mut at = 0;
    while let Some(sequence) = decoder.next()? {
        let target = out.get_mut(..decoder.out_len).ok_or(WireError::Limit)?;
        write_sequence(sequence, target, at)?;
        at = decoder.out_len;
    }
    Ok(())
}

/// Fills `out` from `at` to its end.
fn write_sequence(sequence: Sequence, out: &mut [u8], at: usize) -> Result<(), WireError> {
    let (written, target) = out.split_at_mut_checked(at).ok_or(WireError::Limit)?;
    let start = match sequence {
        Sequence::Byte(byte) => {
            let slot = target.first_mut().ok_or(WireError::Limit)?;
            *slot = byte;
            return Ok(());
        }
        Sequence::Copy { start } => start,
    };

    let (copy, overlap) = target.split_at_mut((at - start).min(target.len()));
    let source = written
        .get(start..start + copy.len())
        .ok_or(WireError::Malformed)?;
    copy.copy_from_slice(source);

    // A code that was only just defined overlaps its own output by one byte, which must equal its
    // first byte.
    if let Some(last) = overlap.first_mut()
        && let Some(first) = copy.first()
    {
        *last = *first;
    }
    Ok(())
}

/// The sequence of each code. Kept between messages to save allocations.
#[derive(Debug, Default)]
pub(crate) struct Table(Vec<Span>);

/// A part of the output.
#[derive(Clone, Copy, Debug)]
struct Span {
    start: usize,
    len: usize,
}

/// What a code adds to the output.
enum Sequence {
    Byte(u8),
    /// The output from `start` on, up to the new [`Decoder::out_len`].
    Copy {
        start: usize,
    },
}

struct Decoder<'a> {
    input: &'a [u8],
    table: &'a mut Table,
    /// Input bits that are not part of a code yet.
    bits: u32,
    bit_count: u32,
    code_width: u32,
    next_code: usize,
    last: Option<Span>,
    out_len: usize,
}

impl<'a> Decoder<'a> {
    fn new(input: &'a [u8], table: &'a mut Table) -> Self {
        table.0.clear();
        table.0.reserve(MAX_CODES - FIRST_CODE);
        Self {
            input,
            table,
            bits: 0,
            bit_count: 0,
            code_width: MIN_WIDTH,
            next_code: FIRST_CODE,
            last: None,
            out_len: 0,
        }
    }

    fn next(&mut self) -> Result<Option<Sequence>, WireError> {
        loop {
            let code = self.read_code()?;
            match code {
                CLEAR => {
                    self.table.0.clear();
                    self.code_width = MIN_WIDTH;
                    self.next_code = FIRST_CODE;
                    self.last = None;
                }
                END => return Ok(None),
                _ => return self.sequence(code).map(Some),
            }
        }
    }

    fn sequence(&mut self, code: usize) -> Result<Sequence, WireError> {
        // Each code defines a table entry: the previous sequence plus the first byte of this one. The two are adjacent
        // in the output, so the entry is just the previous span extended by one.
        if let Some(last) = self.last
            && self.next_code < MAX_CODES
        {
            self.table.0.push(Span {
                start: last.start,
                len: last.len + 1,
            });
            self.next_code += 1;
        }

        // Look the code up only now, because it may refer to the entry that was just added.
        let (sequence, len) = if let Ok(byte) = u8::try_from(code) {
            (Sequence::Byte(byte), 1)
        } else {
            let index = code.checked_sub(FIRST_CODE).ok_or(WireError::Malformed)?;
            let Span { start, len } = *self.table.0.get(index).ok_or(WireError::Malformed)?;
            (Sequence::Copy { start }, len)
        };

        self.last = Some(Span {
            start: self.out_len,
            len,
        });
        self.out_len += len;

        // Widen the codes at the same point as the encoder, once the next one would not fit.
        if self.next_code >= 1 << self.code_width && self.code_width < MAX_WIDTH {
            self.code_width += 1;
        }
        Ok(sequence)
    }

    fn read_code(&mut self) -> Result<usize, WireError> {
        while self.bit_count < self.code_width {
            let (&byte, rest) = self.input.split_first().ok_or(WireError::Truncated)?;
            self.input = rest;
            self.bits |= u32::from(byte) << self.bit_count;
            self.bit_count += 8;
        }

        let code = self.bits & ((1 << self.code_width) - 1);
        self.bits >>= self.code_width;
        self.bit_count -= self.code_width;
        usize::try_from(code).map_err(|_| WireError::Malformed)
    }
}

const CLEAR: usize = 256;
const END: usize = 257;
const FIRST_CODE: usize = 258;
const MIN_WIDTH: u32 = 9;
const MAX_WIDTH: u32 = 12;
const MAX_CODES: usize = 1 << MAX_WIDTH;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
            #![proptest_config(ProptestConfig::with_cases(64))]

            #[test]
            fn decompression_inverts_compression(plain in proptest::collection::vec(0u8..4, 0..6_000), wide: Vec<u8>) {
                for plain in [plain, wide] {
                    let compressed = compress(&plain).unwrap();
                    let mut table = Table::default();
                    prop_assert_eq!(decompress(&compressed, plain.len(), &mut table).unwrap(), &*plain);
                    prop_assert!(plain.is_empty() || decompress(&compressed, plain.len() - 1, &mut table).is_err());
                }
            }

            #[test]
    fn changed_input_is_decoded_as_by_weezl(plain in proptest::collection::vec(0u8..4, 0..200), at: prop::sample::Index, bit in 0..8) {
                // Random bytes are almost never valid, so valid input is changed in one bit.
                let mut input = compress(&plain).unwrap();
                *at.get_mut(&mut input) ^= 1u8 << bit;

                let decompressed = decompress(&input, 1 << 20, &mut Table::default());
                let expected = weezl::decode::Decoder::new(BitOrder::Lsb, 8).decode(&input);
                prop_assume!(decompressed.is_ok() && expected.is_ok());
                prop_assert_eq!(decompressed.unwrap(), expected.unwrap());
            }
        }

    #[test]
    fn sequences_that_overlap_themselves_are_decompressed() {
        let plain = vec![7; 100_000];
        let compressed = compress(&plain).unwrap();
        assert_eq!(
            decompress(&compressed, 100_000, &mut Table::default()).unwrap(),
            plain
        );
    }
}
