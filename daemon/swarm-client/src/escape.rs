//! Makes untrusted text safe to print.
//!
//! Characters that could control a terminal, start a line or reorder the text around them are
//! replaced by the escape sequences of JSON, such as `\u001b`. The reader still sees what was sent,
//! and serialized JSON keeps its meaning, so one filter serves both text and JSON output.

/// Escapes all control characters, including line breaks.
pub fn single_line(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if character == '\n' {
            escaped.push_str("\\n");
        } else if is_control(character) {
            escaped.push_str(&format!("\\u{:04x}", u32::from(character)));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Escapes all control characters except `\n`.
pub fn multi_line(text: &str) -> String {
    Vec::from_iter(text.split('\n').map(single_line)).join("\n")
}

/// C0 and C1 controls, Unicode's line and paragraph separators, and the bidirectional controls.
fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{061c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
        )
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const HOSTILE: &str = "ü\x1b[2J\r\n\x7f\u{9b}\u{202e}\u{2066}\u{2028}";

    #[test]
    fn control_characters_become_visible() {
        assert_eq!(
            single_line(HOSTILE),
            r"ü\u001b[2J\u000d\n\u007f\u009b\u202e\u2066\u2028"
        );
        assert_eq!(multi_line("a\r\nb\n"), "a\\u000d\nb\n");
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let value = json!({HOSTILE: [HOSTILE, "\\\u{9b}"]});
        for escaped in [
            single_line(&value.to_string()),
            multi_line(&format!("{value:#}")),
        ] {
            assert!(!escaped.contains(['\u{9b}', '\u{202e}']), "{escaped}");
            assert_eq!(serde_json::from_str::<Value>(&escaped).unwrap(), value);
        }
    }
}
