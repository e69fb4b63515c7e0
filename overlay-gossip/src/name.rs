//! Names of nodes and networks.

use std::borrow::Borrow;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// The name of a member, unique in its cluster: 1 to 255 bytes, no control characters.
///
/// Cloning is cheap, because the string is reference-counted.
///
/// ```
/// use overlay_gossip::NodeName;
///
/// let name = NodeName::new("worker-1")?;
/// assert_eq!(name.to_string(), "worker-1");
/// assert!(NodeName::new("").is_err());
/// # Ok::<(), overlay_gossip::NameError>(())
/// ```
#[derive(Clone, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(try_from = "String", into = "String"))]
pub struct NodeName(Arc<str>);

/// The identifier of a network with replicated tables: 1 to 255 bytes, no control characters.
///
/// Cloning is cheap, because the string is reference-counted.
#[derive(Clone, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(try_from = "String", into = "String"))]
pub struct NetworkId(Arc<str>);

/// Why a string is not a valid name.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum NameError {
    /// The name is empty or too long.
    #[error("a name must be 1 to {MAX_NAME_LEN} bytes, not {len}")]
    #[expect(missing_docs, reason = "the message names the field")]
    Length { len: usize },
    /// The name contains control characters, which could be used to forge log lines.
    #[error("a name must not contain control characters")]
    Control,
}

pub(crate) const MAX_NAME_LEN: usize = 255;

impl NetworkId {
    /// The implicit network that every node belongs to. It has an empty id, and its records track
    /// which other networks each node has joined.
    pub(crate) fn cluster() -> Self {
        Self(Arc::from(""))
    }

    pub(crate) fn is_cluster(&self) -> bool {
        self.0.is_empty()
    }
}

macro_rules! impl_name {
    ($name:ident) => {
        impl $name {
            /// Creates a name.
            ///
            /// # Errors
            ///
            /// [`NameError`] if the name is empty, too long, or contains control characters.
            pub fn new(name: impl AsRef<str>) -> Result<Self, NameError> {
                let name = name.as_ref();
                if name.is_empty() || name.len() > MAX_NAME_LEN {
                    return Err(NameError::Length { len: name.len() });
                }
                if name.chars().any(char::is_control) {
                    return Err(NameError::Control);
                }
                Ok(Self(Arc::from(name)))
            }

            /// Returns the name as a string slice.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }

        impl FromStr for $name {
            type Err = NameError;

            fn from_str(text: &str) -> Result<Self, NameError> {
                Self::new(text)
            }
        }

        impl TryFrom<String> for $name {
            type Error = NameError;

            fn try_from(text: String) -> Result<Self, NameError> {
                Self::new(text)
            }
        }

        impl TryFrom<&str> for $name {
            type Error = NameError;

            fn try_from(text: &str) -> Result<Self, NameError> {
                Self::new(text)
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> Self {
                name.0.as_ref().to_owned()
            }
        }

        impl Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }
    };
}

impl_name!(NodeName);
impl_name!(NetworkId);
