//! Splits datagrams into messages, without allocating once its buffers have warmed up.

use super::packet::{self, Envelope};
use super::{Reader, WireError, lzw, tag};

/// Splits datagrams into messages. Reuse one decoder for all datagrams to avoid reallocating its
/// buffers.
///
/// ```
/// use overlay_gossip::wire::{Decoder, Envelope, Message};
///
/// let mut decoder = Decoder::default();
/// let nack = b"\x0b\x81\xa5SeqNo\x07";
/// for message in decoder.datagram(&Envelope::default(), nack)? {
///     assert_eq!(Message::parse(message?)?, Message::Nack { seq: 7 });
/// }
/// # Ok::<(), overlay_gossip::WireError>(())
/// ```
#[derive(Debug, Default)]
pub struct Decoder {
    /// The last decrypted datagram.
    decrypted: Vec<u8>,
    /// Space for decompressed messages.
    decompressed: Vec<u8>,
    decompressor: lzw::Decompressor,
}

impl Decoder {
    /// Removes label, encryption and checksum, and returns the messages, each with its type byte.
    /// Compound and compressed messages are replaced by their content, up to [`MAX_DEPTH`] levels
    /// and [`MAX_DECOMPRESSED_LEN`] bytes.
    ///
    /// # Errors
    ///
    /// [`WireError`] when an outer layer is invalid. The iterator ends after its first error.
    pub fn datagram<'d>(
        &'d mut self,
        envelope: &Envelope,
        payload: &'d [u8],
    ) -> Result<Messages<'d>, WireError> {
        let Self {
            decrypted,
            decompressed,
            decompressor,
        } = self;

        let body = packet::strip_label(payload, &envelope.label)?;
        let mut plain = if envelope.open_into(body, decrypted)? {
            &**decrypted
        } else {
            body
        };

        if let [tag::CRC, a, b, c, d, rest @ ..] = plain {
            if crc32fast::hash(rest) != u32::from_be_bytes([*a, *b, *c, *d]) {
                return Err(WireError::WrongChecksum);
            }
            plain = rest;
        }

        // Allocate lazily, since only some clusters compress, but at full size, because the buffer
        // cannot grow once messages borrow from it.
        if decompressed.is_empty() && may_contain_compressed(plain) {
            decompressed.resize(MAX_DECOMPRESSED_LEN, 0);
        }

        Ok(Messages {
            compounds: [Compound::default(); MAX_DEPTH],
            depth: 0,
            next: Some(plain),
            free_space: decompressed,
            decompressor,
        })
    }
}

/// The messages of a datagram; see [`Decoder::datagram`].
#[derive(Debug)]
pub struct Messages<'d> {
    /// The compounds around the next message, outermost first.
    compounds: [Compound<'d>; MAX_DEPTH],
    depth: usize,
    next: Option<&'d [u8]>,
    free_space: &'d mut [u8],
    decompressor: &'d mut lzw::Decompressor,
}

/// The remaining parts of a compound message.
#[derive(Clone, Copy, Debug, Default)]
struct Compound<'d> {
    lens: &'d [u8],
    bodies: &'d [u8],
}

impl<'d> Iterator for Messages<'d> {
    type Item = Result<&'d [u8], WireError>;

    fn next(&mut self) -> Option<Self::Item> {
        match self.advance() {
            Ok(message) => message.map(Ok),
            Err(error) => {
                // Discard the remaining parts, so that the iterator ends after its first error.
                self.depth = 0;
                Some(Err(error))
            }
        }
    }
}

impl<'d> Messages<'d> {
    fn advance(&mut self) -> Result<Option<&'d [u8]>, WireError> {
        loop {
            let Some(message) = self.next.take().or_else(|| self.next_part()) else {
                return Ok(None);
            };
            match message.split_first() {
                None => {}
                Some((&tag::COMPOUND, body)) => self.enter(Compound::parse(body)?)?,
                Some((&tag::COMPRESS, body)) => {
                    let content = self.decompress(body)?;
                    // Push an empty compound so that compression counts towards the nesting limit.
                    self.enter(Compound::default())?;
                    self.next = Some(content);
                }
                Some(_) => return Ok(Some(message)),
            }
        }
    }

    /// The next part of the innermost compound that has one left.
    fn next_part(&mut self) -> Option<&'d [u8]> {
        while let Some(top) = self.depth.checked_sub(1)
            && let Some(compound) = self.compounds.get_mut(top)
        {
            if let Some(part) = compound.next() {
                return Some(part);
            }
            self.depth -= 1;
        }
        None
    }

    fn enter(&mut self, compound: Compound<'d>) -> Result<(), WireError> {
        let slot = self.compounds.get_mut(self.depth).ok_or(WireError::Limit)?;
        *slot = compound;
        self.depth += 1;
        Ok(())
    }

    fn decompress(&mut self, body: &'d [u8]) -> Result<&'d [u8], WireError> {
        let compressed = compressed_content(body)?;
        let len = self
            .decompressor
            .decompress_into(compressed, self.free_space)?;

        // Earlier messages still borrow their part of the buffer, so each one splits off its own.
        let (content, rest) = std::mem::take(&mut self.free_space).split_at_mut(len);
        self.free_space = rest;
        Ok(content)
    }
}

impl<'d> Compound<'d> {
    fn parse(body: &'d [u8]) -> Result<Self, WireError> {
        let (&count, rest) = body.split_first().ok_or(WireError::Truncated)?;
        let (lens, bodies) = rest
            .split_at_checked(usize::from(count) * 2)
            .ok_or(WireError::Truncated)?;
        Ok(Self { lens, bodies })
    }

    /// The next part. A truncated last part is ignored.
    fn next(&mut self) -> Option<&'d [u8]> {
        let (len, lens) = self.lens.split_first_chunk::<2>()?;
        let len = usize::from(u16::from_be_bytes(*len));
        let (part, bodies) = self.bodies.split_at_checked(len)?;

        self.lens = lens;
        self.bodies = bodies;
        Some(part)
    }
}

/// Extracts the LZW data from a compress message whose type byte has been removed.
pub(crate) fn compressed_content(body: &[u8]) -> Result<&[u8], WireError> {
    let mut algorithm = 0;
    let mut content: &[u8] = &[];
    Reader(body).map(|key, r| {
        match key {
            b"Algo" => algorithm = r.uint()?,
            b"Buf" => content = r.raw()?,
            _ => return Ok(false),
        }
        Ok(true)
    })?;

    // Algorithm 0 is LZW, the only one that memberlist defines.
    if algorithm == 0 {
        Ok(content)
    } else {
        Err(WireError::Malformed)
    }
}

/// A cheap, conservative test. Nested compounds are assumed to contain compressed messages.
fn may_contain_compressed(plain: &[u8]) -> bool {
    match plain {
        [tag::COMPRESS, ..] => true,
        [tag::COMPOUND, body @ ..] => {
            let Ok(mut compound) = Compound::parse(body) else {
                return false;
            };
            std::iter::from_fn(|| compound.next())
                .any(|part| matches!(part, [tag::COMPRESS | tag::COMPOUND, ..]))
        }
        _ => false,
    }
}

/// The maximum nesting depth of compound and compressed messages.
pub const MAX_DEPTH: usize = 4;

/// The maximum total decompressed length of one datagram.
pub const MAX_DECOMPRESSED_LEN: usize = 128 << 10;
