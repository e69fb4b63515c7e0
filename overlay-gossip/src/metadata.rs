//! Application data of a member.

use std::ops::Deref;

use bytes::Bytes;

/// Application data that a member announces to all others: at most [`MAX_LEN`](Self::MAX_LEN)
/// bytes.
///
/// ```
/// use overlay_gossip::Metadata;
///
/// let metadata = Metadata::new("role=db")?;
/// assert_eq!(&*metadata, b"role=db");
/// let error = Metadata::new(vec![0; 600]).unwrap_err();
/// assert_eq!(error.to_string(), "the metadata has 600 bytes; 512 are allowed");
/// # Ok::<(), overlay_gossip::MetadataError>(())
/// ```
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(try_from = "Bytes", into = "Bytes"))]
pub struct Metadata(Bytes);

/// Why metadata was rejected.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the message names the fields")]
#[non_exhaustive]
pub enum MetadataError {
    /// The metadata exceeds [`Metadata::MAX_LEN`], so other members would ignore it.
    #[error("the metadata has {len} bytes; {max} are allowed")]
    TooLong { len: usize, max: usize },
}

impl Metadata {
    /// The maximum length in bytes, as in memberlist.
    pub const MAX_LEN: usize = 512;

    /// Wraps `bytes` after checking their length.
    ///
    /// # Errors
    ///
    /// [`MetadataError::TooLong`].
    pub fn new(bytes: impl Into<Bytes>) -> Result<Self, MetadataError> {
        let bytes = bytes.into();
        check_len(bytes.len())?;
        Ok(Self(bytes))
    }
}

impl TryFrom<Bytes> for Metadata {
    type Error = MetadataError;

    fn try_from(bytes: Bytes) -> Result<Self, MetadataError> {
        Self::new(bytes)
    }
}

impl TryFrom<&[u8]> for Metadata {
    type Error = MetadataError;

    fn try_from(bytes: &[u8]) -> Result<Self, MetadataError> {
        check_len(bytes.len())?;
        Ok(Self(Bytes::copy_from_slice(bytes)))
    }
}

impl From<Metadata> for Bytes {
    fn from(metadata: Metadata) -> Self {
        metadata.0
    }
}

impl Deref for Metadata {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

fn check_len(len: usize) -> Result<(), MetadataError> {
    let max = Metadata::MAX_LEN;
    if len > max {
        Err(MetadataError::TooLong { len, max })
    } else {
        Ok(())
    }
}
