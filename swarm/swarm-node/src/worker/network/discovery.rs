//! The value of an endpoint record: what DNS needs to know about a task beyond its assignment.
//!
//! Gossip has no phase for a task that is in DNS but not serving yet, so such a task is published as
//! starting, with a value that says so.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Whether a workload is in DNS even if it is not ready.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(in crate::worker) enum Discovery {
    /// Encoded as an empty value.
    #[default]
    Hidden,
    /// The byte 1, followed by the first 6 bytes of the container's id if there is a container.
    /// Because the id is a number, a node cannot use it to claim arbitrary names.
    Discoverable { container: Option<[u8; 6]> },
}

impl Discovery {
    /// Creates a discoverable value from an optional hex container id.
    pub(super) fn of_container(id: Option<&str>) -> Self {
        let number = id.and_then(|id| u64::from_str_radix(id.get(..12)?, 16).ok());
        let container = number.and_then(|number| number.to_be_bytes().last_chunk().copied());
        Self::Discoverable { container }
    }

    /// Parses a value, ignoring trailing bytes so that later versions can extend it.
    pub(super) fn parse(value: &[u8]) -> Self {
        match value {
            [DISCOVERABLE, rest @ ..] => Self::Discoverable {
                container: rest.first_chunk().copied(),
            },
            _ => Self::Hidden,
        }
    }

    pub(super) fn to_bytes(self) -> Bytes {
        match self {
            Self::Hidden => Bytes::new(),
            Self::Discoverable { container } => {
                let id = container.into_iter().flatten();
                std::iter::once(DISCOVERABLE).chain(id).collect()
            }
        }
    }

    /// The container's id as `docker ps` shows it.
    pub(super) fn short_id(self) -> Option<String> {
        let Self::Discoverable { container } = self else {
            return None;
        };

        let [a, b, c, d, e, f] = container?;
        let number = u64::from_be_bytes([0, 0, a, b, c, d, e, f]);
        Some(format!("{number:012x}"))
    }
}

const DISCOVERABLE: u8 = 1;
