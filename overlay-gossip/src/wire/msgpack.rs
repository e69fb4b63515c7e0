//! The MessagePack dialect that memberlist writes, with sorted map keys and the old specification's
//! `raw` type for both strings and bytes. [`Reader`] also accepts the current specification.

use super::WireError;

/// Appends encoded values to a buffer.
#[derive(Debug)]
pub(crate) struct Writer<'a>(pub(crate) &'a mut Vec<u8>);

impl Writer<'_> {
    /// The header of a map; `len` keys and values must follow.
    pub(crate) fn map(&mut self, len: u8) {
        if len < 16 {
            self.0.push(0x80 | len);
        } else {
            self.0.extend_from_slice(&[0xde, 0, len]);
        }
    }

    pub(crate) fn raw(&mut self, bytes: &[u8]) {
        // The old specification has no format with a length of 8 bits.
        if let Ok(len @ 0..=31) = u8::try_from(bytes.len()) {
            self.0.push(0xa0 | len);
        } else if let Ok(len) = u16::try_from(bytes.len()) {
            self.0.push(0xda);
            self.0.extend_from_slice(&len.to_be_bytes());
        } else {
            let len = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
            self.0.push(0xdb);
            self.0.extend_from_slice(&len.to_be_bytes());
        }

        self.0.extend_from_slice(bytes);
    }

    pub(crate) fn uint(&mut self, value: u64) {
        if let Ok(v @ 0..=0x7f) = u8::try_from(value) {
            self.0.push(v);
        } else if let Ok(v) = u8::try_from(value) {
            self.0.extend_from_slice(&[0xcc, v]);
        } else if let Ok(v) = u16::try_from(value) {
            self.0.push(0xcd);
            self.0.extend_from_slice(&v.to_be_bytes());
        } else if let Ok(v) = u32::try_from(value) {
            self.0.push(0xce);
            self.0.extend_from_slice(&v.to_be_bytes());
        } else {
            self.0.push(0xcf);
            self.0.extend_from_slice(&value.to_be_bytes());
        }
    }

    pub(crate) fn key(&mut self, key: &str) -> &mut Self {
        self.raw(key.as_bytes());
        self
    }

    pub(crate) fn bool(&mut self, value: bool) {
        self.0.push(if value { 0xc3 } else { 0xc2 });
    }

    /// Writes a string or bytes. `None` becomes nil, which is how Go encodes a nil slice.
    pub(crate) fn optional(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.raw(bytes),
            None => self.0.push(0xc0),
        }
    }
}

/// A value, or the header of an array or map.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Token<'a> {
    /// Nil.
    Nil,
    /// A boolean.
    Bool(bool),
    /// An integer in an unsigned format.
    Uint(u64),
    /// An integer in a signed format.
    Int(i64),
    /// A floating-point number.
    Float(f64),
    /// Text or bytes. The old specification does not distinguish them.
    Raw(&'a [u8]),
    /// An array header, followed by this many values.
    Array(u64),
    /// A map header, followed by this many key-value pairs.
    Map(u64),
    /// An extension type with its content.
    Ext(u8, &'a [u8]),
}

/// Reads values from the start of a buffer.
///
/// Each method returns [`WireError::Truncated`] if the buffer ends within the value.
///
/// ```
/// use overlay_gossip::wire::{Reader, Token};
///
/// let mut reader = Reader(b"\x81\xa5SeqNo\x07");
/// assert_eq!(reader.token()?, Token::Map(1));
/// assert_eq!(reader.token()?, Token::Raw(b"SeqNo"));
/// assert_eq!(reader.token()?, Token::Uint(7));
/// # Ok::<(), overlay_gossip::WireError>(())
/// ```
#[derive(Clone, Debug)]
pub struct Reader<'a>(
    /// The remaining bytes.
    pub &'a [u8],
);

impl<'a> Reader<'a> {
    /// Reads a map, calling `field` for each key. The callback either reads the value and returns
    /// `true`, or returns `false` to have it skipped.
    ///
    /// # Errors
    ///
    /// [`WireError::Malformed`] if the value is not a map with string keys, or any error from
    /// `field`.
    #[inline]
    pub fn map(
        &mut self,
        mut field: impl FnMut(&'a [u8], &mut Self) -> Result<bool, WireError>,
    ) -> Result<(), WireError> {
        let len = match self.byte()? {
            tag @ 0x80..=0x8f => u32::from(tag & 0x0f),
            0xde => u32::from(u16::from_be_bytes(self.take_array()?)),
            0xdf => u32::from_be_bytes(self.take_array()?),
            _ => return Err(WireError::Malformed),
        };

        for _ in 0..len {
            let key = self.raw()?;
            if !field(key, self)? {
                self.skip()?;
            }
        }
        Ok(())
    }

    /// Reads a string or byte array.
    ///
    /// # Errors
    ///
    /// [`WireError::Malformed`] when the value has another type.
    #[inline]
    pub fn raw(&mut self) -> Result<&'a [u8], WireError> {
        self.optional()?.ok_or(WireError::Malformed)
    }

    /// Reads a string or byte array, or `None` for nil.
    ///
    /// # Errors
    ///
    /// [`WireError::Malformed`] when the value has another type.
    #[inline]
    pub fn optional(&mut self) -> Result<Option<&'a [u8]>, WireError> {
        let len = match self.byte()? {
            0xc0 => return Ok(None),
            tag @ 0xa0..=0xbf => u32::from(tag & 0x1f),
            0xd9 | 0xc4 => u32::from(self.byte()?),
            0xda | 0xc5 => u32::from(u16::from_be_bytes(self.take_array()?)),
            0xdb | 0xc6 => u32::from_be_bytes(self.take_array()?),
            _ => return Err(WireError::Malformed),
        };

        self.take(len).map(Some)
    }

    /// Reads a UTF-8 string.
    ///
    /// # Errors
    ///
    /// [`WireError::Malformed`] when the value has another type or is not UTF-8.
    #[inline]
    pub fn text(&mut self) -> Result<&'a str, WireError> {
        std::str::from_utf8(self.raw()?).map_err(|_| WireError::Malformed)
    }

    /// Reads a non-negative integer in any encoding.
    ///
    /// # Errors
    ///
    /// [`WireError::Malformed`] when the value has another type or is negative.
    #[inline]
    pub fn uint(&mut self) -> Result<u64, WireError> {
        match self.byte()? {
            tag @ 0..=0x7f => Ok(u64::from(tag)),
            0xcc => Ok(u64::from(self.byte()?)),
            0xcd => Ok(u64::from(u16::from_be_bytes(self.take_array()?))),
            0xce => Ok(u64::from(u32::from_be_bytes(self.take_array()?))),
            0xcf => Ok(u64::from_be_bytes(self.take_array()?)),
            0xd0 => unsigned(i64::from(i8::from_be_bytes(self.take_array()?))),
            0xd1 => unsigned(i64::from(i16::from_be_bytes(self.take_array()?))),
            0xd2 => unsigned(i64::from(i32::from_be_bytes(self.take_array()?))),
            0xd3 => unsigned(i64::from_be_bytes(self.take_array()?)),
            _ => Err(WireError::Malformed),
        }
    }

    /// Reads an integer that fits into a `u32`.
    ///
    /// # Errors
    ///
    /// [`WireError::Malformed`] when the value has another type or is out of range.
    #[inline]
    pub fn u32(&mut self) -> Result<u32, WireError> {
        u32::try_from(self.uint()?).map_err(|_| WireError::Malformed)
    }

    /// Reads an integer that fits into a `u16`.
    ///
    /// # Errors
    ///
    /// [`WireError::Malformed`] when the value has another type or is out of range.
    #[inline]
    pub fn u16(&mut self) -> Result<u16, WireError> {
        u16::try_from(self.uint()?).map_err(|_| WireError::Malformed)
    }

    /// Reads a boolean.
    ///
    /// # Errors
    ///
    /// [`WireError::Malformed`] when the value has another type.
    #[inline]
    pub fn bool(&mut self) -> Result<bool, WireError> {
        match self.byte()? {
            0xc2 => Ok(false),
            0xc3 => Ok(true),
            _ => Err(WireError::Malformed),
        }
    }

    /// Reads an array header and returns its length, treating nil as empty.
    ///
    /// # Errors
    ///
    /// [`WireError::Malformed`] when the value has another type.
    pub fn array(&mut self) -> Result<u64, WireError> {
        match self.token()? {
            Token::Array(len) => Ok(len),
            Token::Nil => Ok(0),
            Token::Bool(_)
            | Token::Uint(_)
            | Token::Int(_)
            | Token::Float(_)
            | Token::Raw(_)
            | Token::Map(_)
            | Token::Ext(..) => Err(WireError::Malformed),
        }
    }

    /// Skips one value in linear time. This does not recurse, so deep nesting cannot overflow the
    /// stack.
    ///
    /// # Errors
    ///
    /// See [`token`](Self::token).
    pub fn skip(&mut self) -> Result<(), WireError> {
        self.skip_values(&mut 1)
    }

    /// Skips `values` values, counting it down.
    ///
    /// # Errors
    ///
    /// See [`token`](Self::token). After an error the reader points at the failed token and
    /// `values` holds the remaining count, so the caller can resume once more data has arrived.
    pub fn skip_values(&mut self, values: &mut u64) -> Result<(), WireError> {
        while *values > 0 {
            let mut ahead = self.clone();
            let token = ahead.token()?;
            *self = ahead;

            let more = match token {
                Token::Array(len) => len,
                Token::Map(len) => len.saturating_mul(2),
                Token::Nil
                | Token::Bool(_)
                | Token::Uint(_)
                | Token::Int(_)
                | Token::Float(_)
                | Token::Raw(_)
                | Token::Ext(..) => 0,
            };
            *values = (*values - 1).saturating_add(more);
        }
        Ok(())
    }

    /// Reads the next value or container header.
    ///
    /// # Errors
    ///
    /// [`WireError::Malformed`] for the byte `0xc1`, which MessagePack does not use.
    pub fn token(&mut self) -> Result<Token<'a>, WireError> {
        Ok(match self.byte()? {
            // Small values and lengths are stored in the tag itself.
            tag @ 0..=0x7f => Token::Uint(tag.into()),
            tag @ 0xe0..=0xff => Token::Int(i8::from_be_bytes([tag]).into()),
            tag @ 0xa0..=0xbf => Token::Raw(self.take(u32::from(tag & 0x1f))?),
            tag @ 0x80..=0x8f => Token::Map(u64::from(tag & 0x0f)),
            tag @ 0x90..=0x9f => Token::Array(u64::from(tag & 0x0f)),

            0xc0 => Token::Nil,
            0xc2 => Token::Bool(false),
            0xc3 => Token::Bool(true),

            0xcc => Token::Uint(self.byte()?.into()),
            0xcd => Token::Uint(u16::from_be_bytes(self.take_array()?).into()),
            0xce => Token::Uint(u32::from_be_bytes(self.take_array()?).into()),
            0xcf => Token::Uint(u64::from_be_bytes(self.take_array()?)),
            0xd0 => Token::Int(i8::from_be_bytes(self.take_array()?).into()),
            0xd1 => Token::Int(i16::from_be_bytes(self.take_array()?).into()),
            0xd2 => Token::Int(i32::from_be_bytes(self.take_array()?).into()),
            0xd3 => Token::Int(i64::from_be_bytes(self.take_array()?)),
            0xca => Token::Float(f32::from_be_bytes(self.take_array()?).into()),
            0xcb => Token::Float(f64::from_be_bytes(self.take_array()?)),
            // The old specification, which memberlist uses, has one type for strings and bytes.
            0xd9 | 0xc4 => Token::Raw(self.prefixed::<1>()?),
            0xda | 0xc5 => Token::Raw(self.prefixed::<2>()?),
            0xdb | 0xc6 => Token::Raw(self.prefixed::<4>()?),

            0xdc => Token::Array(u16::from_be_bytes(self.take_array()?).into()),
            0xdd => Token::Array(u32::from_be_bytes(self.take_array()?).into()),
            0xde => Token::Map(u16::from_be_bytes(self.take_array()?).into()),
            0xdf => Token::Map(u32::from_be_bytes(self.take_array()?).into()),
            // Extensions: first those of 1, 2, 4, 8 or 16 bytes, then those with a length prefix.
            tag @ 0xd4..=0xd8 => self.ext(1u32 << (tag - 0xd4))?,
            0xc7 => {
                let len = self.byte()?.into();
                self.ext(len)?
            }
            0xc8 => {
                let len = u16::from_be_bytes(self.take_array()?).into();
                self.ext(len)?
            }
            0xc9 => {
                let len = u32::from_be_bytes(self.take_array()?);
                self.ext(len)?
            }
            0xc1 => return Err(WireError::Malformed),
        })
    }

    fn ext(&mut self, len: u32) -> Result<Token<'a>, WireError> {
        let kind = self.byte()?;
        Ok(Token::Ext(kind, self.take(len)?))
    }

    /// Bytes whose length precedes them in `N` bytes.
    fn prefixed<const N: usize>(&mut self) -> Result<&'a [u8], WireError> {
        let prefix: [u8; N] = self.take_array()?;
        let len = prefix
            .iter()
            .fold(0, |len, byte| (len << 8) | u32::from(*byte));
        self.take(len)
    }

    #[inline]
    fn byte(&mut self) -> Result<u8, WireError> {
        let (&byte, rest) = self.0.split_first().ok_or(WireError::Truncated)?;
        self.0 = rest;
        Ok(byte)
    }

    #[inline]
    fn take(&mut self, len: u32) -> Result<&'a [u8], WireError> {
        let len = usize::try_from(len).map_err(|_| WireError::Malformed)?;
        let (taken, rest) = self.0.split_at_checked(len).ok_or(WireError::Truncated)?;
        self.0 = rest;
        Ok(taken)
    }

    #[inline]
    fn take_array<const N: usize>(&mut self) -> Result<[u8; N], WireError> {
        let (taken, rest) = self
            .0
            .split_first_chunk::<N>()
            .ok_or(WireError::Truncated)?;
        self.0 = rest;
        Ok(*taken)
    }
}

/// Rejects negative integers.
#[inline]
fn unsigned(value: i64) -> Result<u64, WireError> {
    u64::try_from(value).map_err(|_| WireError::Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_map_of_sixteen_fields_gets_the_long_header() {
        for (len, header) in [(15, &[0x8f][..]), (16, &[0xde, 0, 16])] {
            let mut out = Vec::new();
            Writer(&mut out).map(len);
            assert_eq!(out, header);
        }
    }
}
