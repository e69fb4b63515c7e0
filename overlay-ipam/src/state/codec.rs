//! Snapshot encoding primitives: varints, deltas, strings and addresses.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::{IpVersion, RestoreError, addr_bits};

/// Appends values to a buffer.
#[derive(Debug, Default)]
pub(crate) struct Writer {
    pub(crate) bytes: Vec<u8>,
}

impl Writer {
    pub(crate) fn byte(&mut self, byte: u8) {
        self.bytes.push(byte);
    }

    pub(crate) fn number(&mut self, number: u64) {
        self.wide(number.into());
    }

    /// Writes a LEB128 varint.
    pub(crate) fn wide(&mut self, mut number: u128) {
        loop {
            let low = u8::try_from(number & 0x7f).unwrap_or(0);
            number >>= 7;
            if number == 0 {
                return self.byte(low);
            }
            self.byte(low | 0x80);
        }
    }

    pub(crate) fn count(&mut self, count: usize) {
        self.number(u64::try_from(count).unwrap_or(u64::MAX));
    }

    /// Writes `number` as a delta from `previous`, which is short for small changes in either
    /// direction.
    pub(crate) fn difference(&mut self, number: u64, previous: u64) {
        // Zigzag encoding: the sign becomes the lowest bit.
        let difference = number.wrapping_sub(previous).cast_signed();
        self.number((difference << 1 ^ difference >> 63).cast_unsigned());
    }

    pub(crate) fn text(&mut self, text: &str) {
        self.count(text.len());
        self.bytes.extend(text.as_bytes());
    }

    pub(crate) fn addr(&mut self, addr: IpAddr) {
        match addr {
            IpAddr::V4(addr) => {
                self.byte(4);
                self.bytes.extend(addr.octets());
            }
            IpAddr::V6(addr) => {
                self.byte(6);
                self.bytes.extend(addr.octets());
            }
        }
    }

    pub(crate) fn net(&mut self, net: IpNet) {
        self.addr(net.addr());
        self.byte(net.prefix_len());
    }

    pub(crate) fn option(&mut self, net: Option<IpNet>) {
        self.byte(u8::from(net.is_some()));
        if let Some(net) = net {
            self.net(net);
        }
    }
}

/// Reads what a [`Writer`] wrote. The input is untrusted, so counts are never used to preallocate.
#[derive(Debug)]
pub(crate) struct Reader<'b> {
    bytes: &'b [u8],
}

impl<'b> Reader<'b> {
    pub(crate) fn new(bytes: &'b [u8]) -> Self {
        Self { bytes }
    }

    pub(crate) fn remaining(&self) -> usize {
        self.bytes.len()
    }

    #[inline]
    pub(crate) fn byte(&mut self) -> Result<u8, RestoreError> {
        let (first, rest) = self.bytes.split_first().ok_or(RestoreError::Truncated)?;
        self.bytes = rest;
        Ok(*first)
    }

    #[inline]
    pub(crate) fn number(&mut self) -> Result<u64, RestoreError> {
        match self.bytes.first() {
            // Most numbers have one byte and need no 128-bit arithmetic.
            Some(byte) if byte & 0x80 == 0 => self.byte().map(u64::from),
            _ => u64::try_from(self.wide()?).map_err(|_| RestoreError::Number),
        }
    }

    #[inline]
    pub(crate) fn wide(&mut self) -> Result<u128, RestoreError> {
        let mut number = 0_u128;
        for shift in (0..128).step_by(7) {
            let byte = self.byte()?;
            let low = u128::from(byte & 0x7f);
            // Reject a final byte whose bits would overflow a `u128`.
            if low << shift >> shift != low {
                return Err(RestoreError::Number);
            }
            number |= low << shift;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err(RestoreError::Number)
    }

    /// Reads an item count. Every item takes at least one byte, which bounds the plausible values.
    pub(crate) fn count(&mut self) -> Result<usize, RestoreError> {
        let count = usize::try_from(self.number()?).unwrap_or(usize::MAX);
        if count <= self.remaining() {
            Ok(count)
        } else {
            Err(RestoreError::Truncated)
        }
    }

    #[inline]
    pub(crate) fn difference(&mut self, previous: u64) -> Result<u64, RestoreError> {
        let number = self.number()?;
        let difference = (number >> 1).cast_signed() ^ -(number & 1).cast_signed();
        Ok(previous.wrapping_add(difference.cast_unsigned()))
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], RestoreError> {
        let (first, rest) = self
            .bytes
            .split_first_chunk()
            .ok_or(RestoreError::Truncated)?;
        self.bytes = rest;
        Ok(*first)
    }

    pub(crate) fn text(&mut self) -> Result<&'b str, RestoreError> {
        let count = self.count()?;
        let (text, rest) = self
            .bytes
            .split_at_checked(count)
            .ok_or(RestoreError::Truncated)?;
        self.bytes = rest;
        str::from_utf8(text).map_err(|_| RestoreError::Text)
    }

    pub(crate) fn addr(&mut self) -> Result<IpAddr, RestoreError> {
        match self.byte()? {
            4 => Ok(self.array::<4>()?.into()),
            6 => Ok(self.array::<16>()?.into()),
            _ => Err(RestoreError::Number),
        }
    }

    pub(crate) fn net(&mut self) -> Result<IpNet, RestoreError> {
        let addr = self.addr()?;
        IpNet::new(addr, self.byte()?).map_err(|_| RestoreError::Number)
    }

    pub(crate) fn option(&mut self) -> Result<Option<IpNet>, RestoreError> {
        match self.byte()? {
            0 => Ok(None),
            1 => self.net().map(Some),
            _ => Err(RestoreError::Number),
        }
    }

    /// An address of the prefix, stored as its offset.
    pub(crate) fn addr_in(&mut self, net: IpNet) -> Result<IpAddr, RestoreError> {
        let offset = self.wide()?;
        if offset > addr_bits::last_offset(net) {
            return Err(RestoreError::Number);
        }

        let bits = addr_bits::first(net).saturating_add(offset);
        Ok(addr_bits::to_addr(IpVersion::of(net), bits))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decoding_returns_the_encoded_values() {
        let numbers = [0, 1, 127, 128, u128::from(u64::MAX), u128::MAX];
        let mut writer = Writer::default();
        for number in numbers {
            writer.wide(number);
        }
        let differences = [(3, 9), (9, 3), (0, u64::MAX), (u64::MAX, 0)];
        for (number, previous) in differences {
            writer.difference(number, previous);
        }

        let mut reader = Reader::new(&writer.bytes);
        for number in numbers {
            assert_eq!(reader.wide(), Ok(number));
        }
        for (number, previous) in differences {
            assert_eq!(reader.difference(previous), Ok(number));
        }
        assert_eq!(reader.byte(), Err(RestoreError::Truncated));
    }
}
