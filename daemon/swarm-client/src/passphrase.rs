//! The passphrase of a backup or an export, which means the same in a file as when it is typed.

use crate::prompt::MAX_LINE_LEN;

/// What was typed, or the content of a passphrase file.
#[derive(Eq, PartialEq)]
pub(crate) struct Passphrase(String);

impl Passphrase {
    pub(crate) fn new(text: &str) -> Self {
        // Spaces count, as they do for the `age` program.
        Self(text.trim_end_matches(['\r', '\n']).to_owned())
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The first line, as an editor shows it.
    pub(crate) fn as_typed(&self) -> &str {
        let text = self.0.trim_start_matches(BYTE_ORDER_MARK);
        text.lines().next().unwrap_or_default()
    }

    /// Why this should not encrypt a new file. On the day of the restore, somebody may have to type it.
    pub(crate) fn flaw(&self) -> Option<&'static str> {
        let typed = self.as_typed();

        // Taking the first of several lines could leave only a comment or the header of a key.
        if self.0.lines().skip(1).any(|line| !line.trim().is_empty()) {
            Some("has more than one line")
        } else if typed.is_empty() {
            Some("is empty")
        } else if typed
            .contains(|character: char| character.is_control() || character == BYTE_ORDER_MARK)
        {
            Some("has a tab or another control character")
        } else if typed.len() as u64 >= MAX_LINE_LEN {
            Some("is too long")
        } else {
            None
        }
    }

    /// The texts with which a file may have been encrypted. Version 0.3 took the whole content of a passphrase file,
    /// including a byte order mark that nobody can type.
    pub(crate) fn spellings(&self) -> Vec<String> {
        let typed = self.as_typed();
        let mut spellings = vec![typed.to_owned()];
        for older in [self.0.clone(), format!("{BYTE_ORDER_MARK}{typed}")] {
            if !spellings.contains(&older) {
                spellings.push(older);
            }
        }
        spellings
    }
}

const BYTE_ORDER_MARK: char = '\u{feff}';

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_means_its_first_line_or_is_refused() {
        for text in [
            " ö b ",
            " ö b \n",
            "\u{feff} ö b \r\n",
            " ö b \r\n \r\n\r\n",
        ] {
            let passphrase = Passphrase::new(text);
            assert_eq!((passphrase.as_typed(), passphrase.flaw()), (" ö b ", None));
        }

        let long = "a".repeat(2000);
        for text in [
            "",
            "\u{feff}\n",
            "\na",
            "# key\na",
            "a\rb",
            "a\0b\0",
            "a\tb",
            &long,
        ] {
            assert!(Passphrase::new(text).flaw().is_some(), "{text:?}");
        }
    }
}
