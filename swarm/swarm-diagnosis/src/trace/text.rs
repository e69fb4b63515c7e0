//! Formats the messages of a trace.

use std::fmt::Display;

pub(super) use crate::untrusted_text::is_plain;

/// Joins items with commas. A long list is cut short with "and N more".
pub(super) fn list<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    let mut items = items.into_iter();
    let first = items.by_ref().take(MAX_LISTED).map(|item| item.to_string());
    let named = Vec::from_iter(first).join(", ");

    match items.count() {
        0 => named,
        others => format!("{named} and {others} more"),
    }
}

/// One line of limited length, without the control characters that a terminal would obey.
pub(super) fn printable(text: &str) -> String {
    crate::untrusted_text::printable(text, MAX_CHARACTERS)
}

const MAX_LISTED: usize = 4;
const MAX_CHARACTERS: usize = 2000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_of_other_nodes_do_not_control_a_terminal() {
        assert_eq!(printable("a\x1b[2J\nb"), "a[2J b");
        assert_eq!(list(1..=6), "1, 2, 3, 4 and 2 more");
    }
}
