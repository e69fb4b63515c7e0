//! Reduces output that was written for a terminal to its text.

use std::str::Chars;

/// Removes escape sequences, such as colours, and control characters. If a progress bar has redrawn the line,
/// only its last version remains.
pub(super) fn plain_text(line: &str) -> String {
    let mut text = String::new();
    let mut characters = line.trim_end().chars();

    while let Some(character) = characters.next() {
        if character == ESCAPE {
            skip_sequence(&mut characters);
        } else if character == '\r' {
            text.clear();
        } else if character == '\t' || !character.is_control() {
            text.push(character);
        }
    }
    text
}

/// Consumes the rest of an escape sequence, as ECMA-48 defines them.
fn skip_sequence(characters: &mut Chars<'_>) {
    match characters.next() {
        // A control sequence has parameters, and then a final byte.
        Some('[') => {
            characters.find(|character| ('@'..='~').contains(character));
        }
        // A string, such as a title or the target of a link, ends with BEL or with ESC and a backslash.
        Some(']' | 'P' | 'X' | '^' | '_') => {
            let end = characters.find(|character| [BELL, ESCAPE].contains(character));
            if end == Some(ESCAPE) {
                characters.next();
            }
        }
        // An intermediate byte, as in the `ESC ( B` of `tput sgr0`.
        Some(' '..='/') => {
            characters.find(|character| ('0'..='~').contains(character));
        }
        _ => {}
    }
}

const BELL: char = '\x07';
const ESCAPE: char = '\x1b';

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_text_remains() {
        for (line, expected) in [
            ("\x1b[1;31merror\x1b[0m: größe\r\n", "error: größe"),
            ("\x1b[38;2;1;2;3mred\x1b(B\x1b[m\tplain", "red\tplain"),
            ("\x1b]0;title\x07a\x1b]8;;file:///\x1b\\b", "ab"),
            ("10 %\r50 %\r\x1b[K100 %\r", "100 %"),
            ("\x1b7a\0\x07\x7fb", "ab"),
            ("truncated\x1b[38;5", "truncated"),
            ("[0m <b>", "[0m <b>"),
        ] {
            assert_eq!(plain_text(line), expected, "{line:?}");
        }
    }
}
