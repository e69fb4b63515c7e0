//! The identifier of an object in the stable API.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// Identifies a node, network, service or attachment for as long as it exists: 25 digits and
/// lower-case letters. An object that is removed and created again under the same name has a new id.
///
/// ```
/// let id: swarm_node::Id = "0123456789abcdefghijklmno".parse()?;
/// assert_eq!(id.to_string(), id.as_str());
/// # Ok::<(), swarm_node::ParseError>(())
/// ```
#[derive(Clone, Copy, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(transparent)]
pub struct Id(pub(crate) swarm_state::Id);

/// The error from parsing an invalid [`Id`] or [`Ticket`](crate::Ticket). The message omits the input,
/// because tickets are secret.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("expected {expected}")]
pub struct ParseError {
    pub(crate) expected: &'static str,
}

impl Id {
    /// Makes up an id, for example for a [`Peer`](crate::Peer::new) in a unit test. Ids sort like their numbers.
    #[must_use]
    pub fn from_u128(number: u128) -> Self {
        Self(swarm_state::Id::from_random(number.to_be_bytes()))
    }

    /// Returns the id as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }
}

impl AsRef<str> for Id {
    fn as_ref(&self) -> &str {
        self.as_str()
    }
}

impl fmt::Debug for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Id {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        text.parse().map(Self).map_err(|_| ParseError {
            expected: "an id of 25 digits and lower-case letters",
        })
    }
}
