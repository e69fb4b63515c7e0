//! The tags that we store in the user data of tables, sets and rules.
//!
//! User data is a type-length-value list. `nft` keeps its comments there and skips types that it
//! does not recognize.

/// Appends a tag. Values longer than 255 bytes are truncated.
pub(super) fn put_tag(out: &mut Vec<u8>, kind: u8, value: &[u8]) {
    let value = value.get(..usize::from(u8::MAX)).unwrap_or(value);
    out.push(kind);
    out.push(u8::try_from(value.len()).unwrap_or(u8::MAX));
    out.extend(value);
}

/// The value of the first tag of that type.
pub(super) fn find_tag(mut data: &[u8], kind: u8) -> Option<&[u8]> {
    loop {
        let ([found, len], rest) = data.split_first_chunk::<2>()?;
        let (value, rest) = rest.split_at_checked(usize::from(*len))?;
        if *found == kind {
            return Some(value);
        }
        data = rest;
    }
}

/// The comment of an owner's tables, as it is stored.
pub(super) fn table_comment(owner: &str) -> String {
    format!("managed by {owner}\0")
}

/// Whether a table with this user data belongs to `owner`. A copy that `nft` has restored from a file
/// has lost our tag, and has only the comment.
pub(super) fn is_owned_by(data: &[u8], owner: &str) -> bool {
    match find_tag(data, TAG_OWNER) {
        Some(tag) => tag == owner.as_bytes(),
        None => find_tag(data, TAG_COMMENT) == Some(table_comment(owner).as_bytes()),
    }
}

/// In tables and rules: the comment that `nft list` shows.
pub(super) const TAG_COMMENT: u8 = 0;
/// In sets: the byte order of the key, for `nft list`.
pub(super) const TAG_KEY_ORDER: u8 = 0;
/// In sets: the byte order of the data, for `nft list`.
pub(super) const TAG_DATA_ORDER: u8 = 1;
/// In maps: the data are intervals, for `nft list`.
pub(super) const TAG_DATA_INTERVAL: u8 = 6;
/// In tables, unknown to `nft`: the owner.
pub(super) const TAG_OWNER: u8 = 0xe0;
/// In sets and rules, unknown to `nft`: the fingerprint.
pub(super) const TAG_FINGERPRINT: u8 = 0xe1;
