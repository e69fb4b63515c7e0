//! Finds our tables and the includes in a file for `nft -f`.

use std::collections::BTreeSet;

/// What [`SavedFirewall`](super::saved_firewall::SavedFirewall) needs to know about a file.
#[derive(Debug, Default)]
pub(super) struct RuleFile {
    pub(super) own_tables: BTreeSet<String>,
    /// Every other byte of the file.
    pub(super) without_own_tables: Vec<u8>,
    pub(super) includes: Vec<String>,
    /// Whether all braces are closed, which they rarely are while the file is being written.
    pub(super) is_complete: bool,
}

/// A table whose end has not been reached yet.
struct OpenTable {
    name: String,
    /// Its offset in [`RuleFile::without_own_tables`].
    start: usize,
    is_ours: bool,
}

impl RuleFile {
    /// Goes by braces instead of indentation, which an editor may have changed.
    pub(super) fn parse(text: &[u8]) -> Self {
        let mut file = Self::default();
        let mut depth = 0_usize;
        let mut table = None;

        for bytes in text.split_inclusive(|byte| *byte == b'\n') {
            let line = String::from_utf8_lossy(bytes);
            let line = line.trim();
            let mut words = line.split_whitespace();
            match (words.next(), depth, &mut table) {
                (Some("table"), 0, _) => {
                    table = words.nth(1).map(|name| OpenTable {
                        name: name.to_owned(),
                        start: file.without_own_tables.len(),
                        is_ours: false,
                    });
                }
                (Some("comment"), 1, Some(table)) if line == OWN_COMMENT => table.is_ours = true,
                (Some("include"), ..) => file
                    .includes
                    .extend(line.split('"').nth(1).map(str::to_owned)),
                _ => {}
            }
            file.without_own_tables.extend(bytes);

            for brace in braces(line) {
                depth = if brace == '{' {
                    depth + 1
                } else {
                    depth.saturating_sub(1)
                };

                // Whole lines are removed, so the last one must not have anything else on it.
                if depth == 0
                    && let Some(table) = table.take()
                    && table.is_ours
                    && line == "}"
                {
                    file.without_own_tables.truncate(table.start);
                    file.own_tables.insert(table.name);
                }
            }
        }

        file.is_complete = depth == 0;
        file
    }
}

/// The braces of a line that are neither in a string nor in a comment.
fn braces(line: &str) -> impl Iterator<Item = char> {
    line.split('"')
        .step_by(2)
        .flat_map(str::chars)
        .take_while(|character| *character != '#')
        .filter(|character| matches!(character, '{' | '}'))
}

const OWN_COMMENT: &str = "comment \"managed by overlay\"";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_outside_our_tables_is_kept() {
        let ours = "table inet swarm-boundary { # handle 4\n\tcomment \"managed by overlay\"\n\
                    \tset hosts {\n\t\telements = { 10.0.0.1,\n\t\t\t10.0.0.2 }\n\t}\n}\n";
        let before = b"#!/usr/sbin/nft -f\n# caf\xe9 {\nflush ruleset\n";
        let after = "table inet mine {\n\tchain input {\n\t\tcomment \"managed by overlay\"\n\
                     \t\tlog prefix \"# }\" drop\n\t}\n}";

        let edits: [fn(&str) -> String; 3] = [
            str::to_owned,
            |text| text.replace('\n', "\r\n"),
            |text| text.replace('\t', ""),
        ];
        for edit in edits {
            let file =
                RuleFile::parse(&[before, edit(ours).as_bytes(), edit(after).as_bytes()].concat());

            assert_eq!(
                file.without_own_tables,
                [before, edit(after).as_bytes()].concat()
            );
            assert_eq!(Vec::from_iter(file.own_tables), ["swarm-boundary"]);
            assert!(file.is_complete);
        }
    }

    #[test]
    fn a_table_that_shares_a_line_with_another_is_kept() {
        let text =
            b"table ip swarm-mesh {\ncomment \"managed by overlay\"\n}; table ip mine {\n}\n";
        assert_eq!(RuleFile::parse(text).without_own_tables, text);
    }
}
