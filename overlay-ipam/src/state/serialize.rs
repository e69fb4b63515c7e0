//! Serialises the state as a snapshot, which is base64-encoded in human-readable formats.

use base64::{Engine, prelude::BASE64_STANDARD_NO_PAD};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

use crate::Ipam;

impl Serialize for Ipam {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let snapshot = self.snapshot();
        if serializer.is_human_readable() {
            serializer.serialize_str(&BASE64_STANDARD_NO_PAD.encode(snapshot))
        } else {
            serializer.serialize_bytes(&snapshot)
        }
    }
}

impl<'de> Deserialize<'de> for Ipam {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = if deserializer.is_human_readable() {
            let text = String::deserialize(deserializer)?;
            BASE64_STANDARD_NO_PAD.decode(text).map_err(|error| {
                D::Error::custom(format_args!("the snapshot is not valid base 64: {error}"))
            })?
        } else {
            Vec::deserialize(deserializer)?
        };
        Self::restore(&bytes).map_err(D::Error::custom)
    }
}
