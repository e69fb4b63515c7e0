//! Tags: keys and values in a member's metadata.

use std::collections::BTreeMap;
use std::fmt;

use crate::Metadata;
use crate::wire::{Reader, WireError, Writer};

/// The tags of a node, as `serf members` shows them. They always fit into the [`Metadata`] of a
/// member.
///
/// ```
/// use overlay_gossip::serf::Tags;
///
/// let mut tags = Tags::new();
/// tags.insert("role", "web")?;
/// assert_eq!(Tags::parse(&tags.to_metadata()), tags);
/// assert!(tags.insert("long", "x".repeat(600)).is_err());
/// # Ok::<(), overlay_gossip::serf::TagsError>(())
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(
        try_from = "BTreeMap<String, String>",
        into = "BTreeMap<String, String>"
    )
)]
pub struct Tags(BTreeMap<String, String>);

/// Why a tag was not set. The tags have not changed.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum TagsError {
    /// All tags together are too long.
    #[error("the tags would total {len} bytes; the limit is {max}")]
    TooLong { len: usize, max: usize },
}

impl Tags {
    /// Creates an empty set.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a tag.
    ///
    /// # Errors
    ///
    /// [`TagsError::TooLong`] when all tags together would exceed the 512 bytes of a member's
    /// metadata.
    pub fn insert(
        &mut self,
        key: impl Into<String>,
        value: impl Into<String>,
    ) -> Result<(), TagsError> {
        let key = key.into();

        let old = self.0.insert(key.clone(), value.into());
        let len = self.encode().len();
        if len <= Metadata::MAX_LEN {
            return Ok(());
        }

        // The tags no longer fit, so roll back.
        match old {
            Some(old) => self.0.insert(key, old),
            None => self.0.remove(&key),
        };
        Err(TagsError::TooLong {
            len,
            max: Metadata::MAX_LEN,
        })
    }

    /// Removes a tag.
    pub fn remove(&mut self, key: &str) -> Option<String> {
        self.0.remove(key)
    }

    /// The value of a tag.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    /// All tags, ordered by key.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0
            .iter()
            .map(|(key, value)| (key.as_str(), value.as_str()))
    }

    /// Encodes the tags as metadata of a member.
    #[must_use]
    pub fn to_metadata(&self) -> Metadata {
        Metadata::new(self.encode()).expect("all methods check the length")
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = vec![MAGIC];
        let mut w = Writer(&mut out);
        w.long_map(self.0.len());
        for (key, value) in &self.0 {
            w.key(key).raw(value.as_bytes());
        }
        out
    }

    /// Parses a member's metadata. A plain string becomes the `role` tag, as in early versions of
    /// serf. The result is empty if the metadata is invalid or would be too long for
    /// [`to_metadata`](Self::to_metadata).
    #[must_use]
    pub fn parse(metadata: &[u8]) -> Self {
        let tags = match metadata {
            [] => Self::default(),
            [MAGIC, rest @ ..] => Self::parse_map(rest).unwrap_or_default(),
            role => Self(BTreeMap::from([(
                "role".into(),
                String::from_utf8_lossy(role).into_owned(),
            )])),
        };

        // Re-encoding can be longer than the input, for example after replacing invalid UTF-8.
        Self::try_from(tags.0).unwrap_or_default()
    }

    fn parse_map(map: &[u8]) -> Result<Self, WireError> {
        let mut tags = BTreeMap::new();
        Reader(map).map(|key, r| {
            let value = String::from_utf8_lossy(r.raw()?).into_owned();
            tags.insert(String::from_utf8_lossy(key).into_owned(), value);
            Ok(true)
        })?;
        Ok(Self(tags))
    }
}

impl TryFrom<BTreeMap<String, String>> for Tags {
    type Error = TagsError;

    fn try_from(tags: BTreeMap<String, String>) -> Result<Self, TagsError> {
        let tags = Self(tags);
        let max = Metadata::MAX_LEN;
        let len = tags.encode().len();
        if len > max {
            Err(TagsError::TooLong { len, max })
        } else {
            Ok(tags)
        }
    }
}

impl From<Tags> for BTreeMap<String, String> {
    fn from(tags: Tags) -> Self {
        tags.0
    }
}

impl fmt::Display for Tags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, (key, value)) in self.0.iter().enumerate() {
            let separator = if i == 0 { "" } else { "," };
            write!(f, "{separator}{key}={value}")?;
        }
        Ok(())
    }
}

/// The first byte of metadata with tags. It never occurs in UTF-8 text.
const MAGIC: u8 = 0xff;
