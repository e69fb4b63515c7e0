//! Names messages and commands for the log, without their contents, which can be secret.

use serde::Serialize;

/// Returns the name of an enum's variant, as serde writes it.
pub(crate) fn kind_of(value: &impl Serialize) -> String {
    // Encoding fails as soon as the buffer is full, so a large value costs no more than a small one.
    let mut start = [0; MAX_LEN];
    let _ = serde_json::to_writer(start.as_mut_slice(), value);
    kind_in(&start).unwrap_or_default().to_owned()
}

/// Returns the first key of encoded JSON, which is an enum's variant or a struct's first field.
pub(crate) fn kind_in(json: &[u8]) -> Option<&str> {
    let start = json.get(..MAX_LEN).unwrap_or(json);
    let mut strings = start.split(|byte| *byte == b'"').skip(1).step_by(2);
    let kind = match strings.next()? {
        // These are the tags of `Hello` and `IssueReply`.
        b"hello" | b"reply" => strings.next()?,
        first => first,
    };
    str::from_utf8(kind).ok()
}

const MAX_LEN: usize = 64;
