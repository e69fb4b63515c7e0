//! Makes text from other nodes and from workloads safe to print on a terminal.

/// Flattens `text` to a single line without control characters, truncated to `max_len` characters.
pub fn printable(text: &str, max_len: usize) -> String {
    let characters = text.chars().filter_map(|character| match character {
        '\n' | '\t' => Some(' '),
        _ if is_control(character) => None,
        _ => Some(character),
    });
    characters.take(max_len).collect()
}

/// C0 and C1 controls, Unicode's line and paragraph separators, and the bidirectional controls.
pub fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{061c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
        )
}

/// Whether a program that splits its arguments once more, as `nft` does, reads this text as one ordinary word.
pub(crate) fn is_plain(text: &str) -> bool {
    !text.is_empty()
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.:/=".contains(&byte))
}
