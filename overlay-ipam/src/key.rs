//! Identifiers for networks and owners.

use std::{fmt, sync::Arc};

/// The name or id of a network. Cheap to clone.
///
/// ```
/// assert_eq!(overlay_ipam::NetworkKey::new("web").to_string(), "web");
/// ```
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(from = "String", into = "String"))]
pub struct NetworkKey(Arc<str>);

impl NetworkKey {
    /// Creates a key from any string.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into().into())
    }

    /// Returns the key as a string slice.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for NetworkKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The name or id of an address owner: a task, a service or a node. Cheap to clone.
///
/// To save memory, ids in Docker Swarm's format (25 base-36 digits that fit in 128 bits) are stored
/// inline as numbers. Any other string is stored as is.
///
/// ```
/// use overlay_ipam::OwnerKey;
///
/// for text in ["web.1", "7l14vsnzz24sttqdagfmjpx83"] {
///     assert_eq!(OwnerKey::new(text).to_string(), text);
/// }
/// ```
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(from = "String", into = "String"))]
pub struct OwnerKey(pub(crate) KeyRepr);

#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(crate) enum KeyRepr {
    /// The high and low halves of the number. A `u128` would force 16-byte alignment and make the key larger.
    Id([u64; 2]),
    Text(Arc<str>),
}

impl OwnerKey {
    /// Creates a key from any string.
    pub fn new(text: impl Into<String>) -> Self {
        let text = text.into();
        Self(parse_id(&text).map_or_else(|| KeyRepr::Text(text.into()), KeyRepr::Id))
    }
}

impl fmt::Display for OwnerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            KeyRepr::Text(text) => f.write_str(text),
            KeyRepr::Id([high, low]) => {
                let mut remaining = u128::from(*high) << 64 | u128::from(*low);
                let mut text = [b'0'; ID_DIGITS];
                for digit in text.iter_mut().rev() {
                    let value = u8::try_from(remaining % 36).unwrap_or(0);
                    *digit = if value < 10 {
                        b'0' + value
                    } else {
                        b'a' + value - 10
                    };
                    remaining /= 36;
                }

                for digit in text {
                    fmt::Write::write_char(f, char::from(digit))?;
                }
                Ok(())
            }
        }
    }
}

/// Parses a 25-digit base-36 id, provided that it fits in 128 bits.
fn parse_id(text: &str) -> Option<[u64; 2]> {
    let bytes: &[u8; ID_DIGITS] = text.as_bytes().try_into().ok()?;

    // Twelve digits fit into 64 bits, so most of the work needs no 128-bit arithmetic.
    let (high, remaining) = bytes.split_at(12);
    let (middle, low) = remaining.split_at(12);
    let upper = u128::from(base36(high)?) * 36_u128.pow(12) + u128::from(base36(middle)?);
    let number = upper.checked_mul(36)?.checked_add(base36(low)?.into())?;

    Some([
        u64::try_from(number >> 64).unwrap_or(0),
        u64::try_from(number & u128::from(u64::MAX)).unwrap_or(0),
    ])
}

/// Accepts lower case only, so that formatting the number reproduces the original string.
fn base36(digits: &[u8]) -> Option<u64> {
    digits.iter().try_fold(0_u64, |value, digit| match digit {
        b'0'..=b'9' => Some(value * 36 + u64::from(digit - b'0')),
        b'a'..=b'z' => Some(value * 36 + u64::from(digit - b'a') + 10),
        _ => None,
    })
}

impl From<String> for OwnerKey {
    fn from(text: String) -> Self {
        Self::new(text)
    }
}

impl From<&str> for OwnerKey {
    fn from(text: &str) -> Self {
        Self::new(text)
    }
}

impl From<OwnerKey> for String {
    fn from(key: OwnerKey) -> Self {
        key.to_string()
    }
}

impl From<String> for NetworkKey {
    fn from(text: String) -> Self {
        Self::new(text)
    }
}

impl From<&str> for NetworkKey {
    fn from(text: &str) -> Self {
        Self::new(text)
    }
}

impl From<NetworkKey> for String {
    fn from(key: NetworkKey) -> Self {
        key.as_str().to_owned()
    }
}

const ID_DIGITS: usize = 25;
