//! Serialises a policy as two fields of its parent.
//!
//! Older nodes reject unknown fields within a policy, but skip those beside it. So they go on enforcing
//! `access` while the others also audit the lists in `audit`.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::spec::{AccessPolicy, is_default};

#[derive(Deserialize, Serialize)]
struct Fields {
    #[serde(default, skip_serializing_if = "is_default")]
    access: AccessPolicy,
    #[serde(default, skip_serializing_if = "is_default")]
    audit: AccessPolicy,
}

pub(super) fn serialize<S: Serializer>(
    policy: &AccessPolicy,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let (access, audit) = policy.clone().split_audit();
    Fields { access, audit }.serialize(serializer)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<AccessPolicy, D::Error> {
    let Fields { access, audit } = Fields::deserialize(deserializer)?;
    Ok(access.with_audit(audit))
}
