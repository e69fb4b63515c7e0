//! What the objects of the swarm have in common.

use aws_lc_rs::digest;
use swarm_state::api_objects;

api_objects! {
    /// Version of an object. A request to update the object must contain it.
    pub struct VersionView {
        index: u64 = "Index" or Zero,
    }

    /// The response to creating a service, secret or config.
    pub struct CreateResponse {
        id: String = "ID" or Zero,
        warnings: Vec<String> = "Warnings",
    }

    /// The response to updating a service.
    pub struct UpdateResponse {
        warnings: Vec<String> = "Warnings" or Null,
    }
}

impl From<u64> for VersionView {
    fn from(index: u64) -> Self {
        Self {
            index,
            ..Self::default()
        }
    }
}

impl CreateResponse {
    /// A response without warnings.
    pub fn new(id: &impl ToString) -> Self {
        Self {
            id: id.to_string(),
            ..Self::default()
        }
    }
}

/// The SHA-256 digest of some byte strings, as 64 hexadecimal digits. It stands in for Docker's random IDs.
pub fn sha256_hex(parts: &[&[u8]]) -> String {
    let mut hash = digest::Context::new(&digest::SHA256);
    for part in parts {
        hash.update(part);
        // Without a separator, ("ab", "c") and ("a", "bc") would have the same digest.
        hash.update(&[0]);
    }

    hex::encode(hash.finish())
}

/// Formats an address. Docker's Go client accepts `""` for an absent one, and fails on any other invalid text.
pub(crate) fn or_empty(addr: Option<impl ToString>) -> String {
    addr.map(|addr| addr.to_string()).unwrap_or_default()
}
