//! Netlink attributes: a writer that reports overlong values and a reader that does not panic on
//! malformed ones.

/// A sequence of netlink attributes under construction.
///
/// An attribute's length field is 16 bits. If any value overflows it, [`Attributes::finish`]
/// returns `None`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Attributes {
    bytes: Vec<u8>,
    too_long: bool,
}

impl Attributes {
    pub(crate) fn put(&mut self, kind: u16, value: &[u8]) -> &mut Self {
        let Ok(len) = u16::try_from(value.len() + HEADER_LEN) else {
            self.too_long = true;
            return self;
        };

        // The header is in host byte order. The numeric values of the `put_` methods are big-endian, as netfilter
        // expects.
        self.bytes.extend(len.to_ne_bytes());
        self.bytes.extend(kind.to_ne_bytes());
        self.bytes.extend(value);
        self.bytes.resize(self.bytes.len().next_multiple_of(4), 0);
        self
    }

    pub(crate) fn put_u8(&mut self, kind: u16, value: u8) -> &mut Self {
        self.put(kind, &[value])
    }

    pub(crate) fn put_u16(&mut self, kind: u16, value: u16) -> &mut Self {
        self.put(kind, &value.to_be_bytes())
    }

    pub(crate) fn put_u32(&mut self, kind: u16, value: u32) -> &mut Self {
        self.put(kind, &value.to_be_bytes())
    }

    pub(crate) fn put_u64(&mut self, kind: u16, value: u64) -> &mut Self {
        self.put(kind, &value.to_be_bytes())
    }

    pub(crate) fn put_str(&mut self, kind: u16, value: &str) -> &mut Self {
        self.put(kind, &[value.as_bytes(), &[0]].concat())
    }

    pub(crate) fn nest(&mut self, kind: u16, inner: &Self) -> &mut Self {
        self.too_long |= inner.too_long;
        self.put(kind | NESTED, &inner.bytes)
    }

    pub(crate) fn finish(&self) -> Option<&[u8]> {
        if self.too_long {
            return None;
        }
        Some(&self.bytes)
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }
}

/// Splits bytes into attributes; stops at the first that is malformed, which [`Fields`](super::Fields) rules out.
pub(crate) fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || take_attribute(&mut bytes))
}

/// Whether the bytes consist of whole attributes.
pub(super) fn is_well_formed(mut bytes: &[u8]) -> bool {
    while take_attribute(&mut bytes).is_some() {}
    bytes.is_empty()
}

fn take_attribute<'a>(bytes: &mut &'a [u8]) -> Option<(u16, &'a [u8])> {
    let [l0, l1, k0, k1, ..] = **bytes else {
        return None;
    };
    let len = usize::from(u16::from_ne_bytes([l0, l1]));
    let value = bytes.get(HEADER_LEN..len)?;

    // The length does not include the padding, which the last attribute may lack.
    (_, *bytes) = bytes.split_at(len.next_multiple_of(4).min(bytes.len()));
    Some((u16::from_ne_bytes([k0, k1]) & KIND_MASK, value))
}

/// The value of the first attribute of that kind.
pub(crate) fn find(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(bytes)
        .find(|(found, _)| *found == kind)
        .map(|(_, value)| value)
}

pub(crate) fn find_u16(bytes: &[u8], kind: u16) -> Option<u16> {
    find(bytes, kind)?.try_into().ok().map(u16::from_be_bytes)
}

pub(crate) fn find_u32(bytes: &[u8], kind: u16) -> Option<u32> {
    find(bytes, kind)?.try_into().ok().map(u32::from_be_bytes)
}

pub(crate) fn find_u64(bytes: &[u8], kind: u16) -> Option<u64> {
    find(bytes, kind)?.try_into().ok().map(u64::from_be_bytes)
}

pub(crate) fn find_str(bytes: &[u8], kind: u16) -> Option<String> {
    find(bytes, kind).map(text)
}

/// A string up to its first NUL. The kernel takes any bytes in a name, and an object must not go missing over
/// them, so one that is not UTF-8 becomes U+FFFD followed by its number.
pub(crate) fn text(value: &[u8]) -> String {
    let value = value.split(|byte| *byte == 0).next().unwrap_or(value);

    let mut text = String::with_capacity(value.len());
    for chunk in value.utf8_chunks() {
        text.push_str(chunk.valid());
        for byte in chunk.invalid() {
            text += &format!("{}{byte:02x}", char::REPLACEMENT_CHARACTER);
        }
    }
    text
}

const HEADER_LEN: usize = 4;
/// `NLA_F_NESTED`.
const NESTED: u16 = 0x8000;
/// `NLA_TYPE_MASK`.
const KIND_MASK: u16 = 0x3fff;
