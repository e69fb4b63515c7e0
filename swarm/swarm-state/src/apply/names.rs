//! Rules for names.

use super::invalid_argument;
use crate::RequestError;

/// Names of services and networks: a DNS name component, 63 characters at most.
pub(super) fn check_dns_name(name: &str) -> Result<(), RequestError> {
    if name.is_empty() {
        return Err(invalid_argument("meta: name must be provided"));
    }
    if !is_valid_name(name, |b| b == b'-' || b == b'_') {
        return Err(invalid_argument(
            "name must be valid as a DNS name component",
        ));
    }
    if name.len() > 63 {
        return Err(invalid_argument("name must be 63 characters or fewer"));
    }

    Ok(())
}

/// Names of secrets and configs: a file name, 64 characters at most.
pub(super) fn check_file_name(name: &str) -> Result<(), RequestError> {
    if name.len() <= 64 && is_valid_name(name, |b| matches!(b, b'-' | b'_' | b'.')) {
        return Ok(());
    }

    Err(invalid_argument(
        "invalid name, only 64 [a-zA-Z0-9-_.] characters allowed, and the start and end character must be [a-zA-Z0-9]",
    ))
}

/// Whether the name consists of letters and digits, and of `separator` characters between them.
fn is_valid_name(name: &str, is_separator: impl Fn(u8) -> bool) -> bool {
    let bytes = name.as_bytes();
    let (Some(first), Some(last)) = (bytes.first(), bytes.last()) else {
        return false;
    };

    let has_valid_ends = first.is_ascii_alphanumeric() && last.is_ascii_alphanumeric();
    has_valid_ends
        && bytes
            .iter()
            .all(|b| b.is_ascii_alphanumeric() || is_separator(*b))
}
