use core::net::IpAddr;

/// Computes the Internet checksum ([RFC 1071]): the ones' complement of the ones' complement sum of
/// 16-bit words.
///
/// Data may be added in several parts. All parts except the last must have an even length.
///
/// ```
/// use overlay_core::wire::Checksum;
///
/// let header = [0x45, 0, 0, 0x73, 0, 0, 0x40, 0, 0x40, 0x11, 0, 0, 0xc0, 0xa8, 0, 1, 0xc0, 0xa8, 0, 0xc7];
/// assert_eq!(Checksum::new().add_bytes(&header).finish(), 0xb861);
/// ```
///
/// [RFC 1071]: https://www.rfc-editor.org/rfc/rfc1071
#[derive(Clone, Copy, Debug, Default)]
#[must_use]
pub struct Checksum(u64); // the sum in native byte order, swapped once at the end (RFC 1071 §2 B)

impl Checksum {
    /// An empty sum.
    #[inline]
    pub const fn new() -> Self {
        Self(0)
    }

    /// Adds bytes. An odd number of bytes is padded with a zero.
    #[inline]
    pub fn add_bytes(self, bytes: &[u8]) -> Self {
        // Wider words fold to the same sum, so take the bytes in the largest pieces that fit.
        let (blocks, rest) = bytes.as_chunks::<64>();
        let (words, rest) = rest.as_chunks::<4>();
        let (pairs, last) = rest.as_chunks::<2>();

        let mut sum = if blocks.is_empty() {
            0
        } else {
            sum_of_blocks(blocks)
        };
        sum += words
            .iter()
            .map(|word| u64::from(u32::from_ne_bytes(*word)))
            .sum::<u64>();
        sum += pairs
            .iter()
            .map(|pair| u64::from(u16::from_ne_bytes(*pair)))
            .sum::<u64>();
        sum += last
            .iter()
            .map(|byte| u64::from(u16::from_ne_bytes([*byte, 0])))
            .sum::<u64>();

        self.add(sum)
    }

    /// Adds a 16-bit number.
    #[inline]
    pub const fn add_u16(self, word: u16) -> Self {
        self.add(word.to_be() as u64)
    }

    /// Adds a 32-bit number.
    #[inline]
    pub const fn add_u32(self, long: u32) -> Self {
        self.add(long.to_be() as u64)
    }

    /// Adds an IP address.
    #[inline]
    pub fn add_addr(self, addr: IpAddr) -> Self {
        match addr {
            IpAddr::V4(addr) => self.add_bytes(&addr.octets()),
            IpAddr::V6(addr) => self.add_bytes(&addr.octets()),
        }
    }

    /// Adds the pseudo header of TCP, UDP ([RFC 9293 §3.1]) and everything over IPv6 ([RFC 8200
    /// §8.1]).
    ///
    /// Both addresses must have the same version.
    ///
    /// [RFC 9293 §3.1]: https://www.rfc-editor.org/rfc/rfc9293#section-3.1
    /// [RFC 8200 §8.1]: https://www.rfc-editor.org/rfc/rfc8200#section-8.1
    #[inline]
    pub fn add_pseudo_header(
        self,
        source: IpAddr,
        destination: IpAddr,
        protocol: u8,
        len: u16,
    ) -> Self {
        self.add_addr(source)
            .add_addr(destination)
            .add_u16(u16::from(protocol))
            .add_u16(len)
    }

    /// The checksum for a header: the complement of the sum.
    #[inline]
    #[must_use]
    pub const fn finish(self) -> u16 {
        !self.sum()
    }

    /// The sum without the complement: the value of a partial checksum. Zero only if all data was
    /// zero.
    #[inline]
    #[must_use]
    pub const fn sum(self) -> u16 {
        // Fold the carries back in, narrowing from 64 bits to 33, 32, 17 and finally 16.
        let sum = (self.0 & 0xffff_ffff) + (self.0 >> 32);
        let sum = (sum & 0xffff_ffff) + (sum >> 32);
        let sum = (sum & 0xffff) + (sum >> 16);
        let sum = (sum & 0xffff) + (sum >> 16);
        #[expect(clippy::cast_possible_truncation, reason = "16 bits are left")]
        {
            u16::from_be(sum as u16)
        }
    }

    /// Whether the data added so far, including its checksum field, verifies correctly.
    #[inline]
    #[must_use]
    pub const fn is_valid(self) -> bool {
        self.finish() == 0
    }

    /// Updates a checksum after a 16-bit number in the data has changed ([RFC 1624 §3], equation
    /// 3).
    ///
    /// ```
    /// use overlay_core::wire::Checksum;
    ///
    /// assert_eq!(Checksum::update_u16(0xdd2f, 0x5555, 0x3285), 0x0000); // the example of RFC 1624 §4
    /// ```
    ///
    /// [RFC 1624 §3]: https://www.rfc-editor.org/rfc/rfc1624#section-3
    #[inline]
    #[must_use]
    pub const fn update_u16(checksum: u16, old: u16, new: u16) -> u16 {
        Self::new()
            .add_u16(!checksum)
            .add_u16(!old)
            .add_u16(new)
            .finish()
    }

    /// Adds another sum. Both must cover an even number of bytes.
    #[inline]
    pub const fn add_sum(self, other: Self) -> Self {
        self.add(other.0)
    }

    /// Adds with end-around carry.
    #[inline]
    const fn add(self, amount: u64) -> Self {
        let (sum, carried) = self.0.overflowing_add(amount);
        Self(if carried { sum + 1 } else { sum })
    }
}

/// The sum of 32-bit words, which folds to the same 16 bits as the sum of 16-bit words (RFC 1071 §2
/// C).
///
/// We sum whole 64-bit words and their upper halves separately, because compilers vectorise that
/// loop. The lower halves then follow from `all = lower + upper · 2³²`, which holds even when `all`
/// wraps around.
fn sum_of_blocks(blocks: &[[u8; 64]]) -> u64 {
    let mut all = [0u64; 8];
    let mut upper = [0u64; 8];
    for block in blocks {
        let (words, _) = block.as_chunks::<8>();
        for ((all, upper), word) in all.iter_mut().zip(&mut upper).zip(words) {
            let word = u64::from_ne_bytes(*word);
            *all = all.wrapping_add(word);
            *upper += word >> 32;
        }
    }

    let upper = upper.iter().sum::<u64>();
    let all = all.iter().fold(0u64, |sum, lane| sum.wrapping_add(*lane));
    all.wrapping_sub(upper << 32) + upper
}
