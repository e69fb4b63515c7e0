//! Untrusted regular expressions in the syntax of Go (RE2). Memory and time are limited.
//!
//! `regex-lite` evaluates them. Its syntax differs in details, so each expression is parsed by Go's
//! rules and translated. Expressions that Go rejects are rejected. Unicode classes (`\pL`) are not
//! supported, and `(?i)` ignores the case of ASCII letters only.

use std::fmt::Write as _;
use std::iter::Peekable;
use std::str::Chars;

use regex_lite::{Regex, RegexBuilder};

/// Whether `pattern` matches a part of `text`; `None` if it is invalid or needs more than `max_len`
/// bytes.
pub(super) fn is_match(pattern: &str, text: &str, max_len: usize) -> Option<bool> {
    compile(pattern, max_len).map(|regex| regex.is_match(text))
}

/// Whether other members accept a pattern.
pub(super) fn is_valid(pattern: &str) -> bool {
    compile(pattern, MAX_COMPILED_LEN).is_some()
}

fn compile(pattern: &str, max_len: usize) -> Option<Regex> {
    if pattern.len() > MAX_PATTERN_LEN {
        return None;
    }
    let mut translator = Translator {
        rest: pattern.chars().peekable(),
        out: String::new(),
        repeated: false,
    };
    translator.run()?;
    RegexBuilder::new(&translator.out)
        .size_limit(max_len)
        .build()
        .ok()
}

/// Methods return `None` if the expression is invalid.
struct Translator<'a> {
    rest: Peekable<Chars<'a>>,
    out: String,
    /// The last element is a repetition. Go does not allow to repeat it again.
    repeated: bool,
}

/// An element of a character class.
enum Item {
    Char(char),
    /// Several characters, as `regex-lite` writes them in a class.
    Class(&'static str),
}

impl Translator<'_> {
    fn run(&mut self) -> Option<()> {
        while let Some(c) = self.rest.next() {
            match c {
                '\\' => self.escape()?,
                '[' => self.class()?,
                '(' => self.group()?,
                '*' | '+' | '?' => self.repetition(&c.to_string())?,
                '{' => match self.count()? {
                    Some(count) => self.repetition(&count)?,
                    None => self.literal('{'),
                },
                '|' | ')' | '^' | '$' | '.' => {
                    self.out.push(c);
                    self.repeated = false;
                }
                literal => self.literal(literal),
            }
        }
        Some(())
    }

    fn literal(&mut self, c: char) {
        push_literal(&mut self.out, c);
        self.repeated = false;
    }

    fn repetition(&mut self, operator: &str) -> Option<()> {
        if self.repeated {
            return None;
        }
        self.out.push_str(operator);
        if self.rest.next_if_eq(&'?').is_some() {
            self.out.push('?');
        }
        self.repeated = true;
        Some(())
    }

    /// After `{`: the count with braces, or `None` if the brace is a literal.
    fn count(&mut self) -> Option<Option<String>> {
        let text: String = self
            .rest
            .clone()
            .take_while(|c| c.is_ascii_digit() || *c == ',')
            .collect();
        let len = text.chars().count();
        let (min, max) = text.split_once(',').unwrap_or((&text, &text));
        let closed = self.rest.clone().nth(len) == Some('}');
        let (Some(min), true) = (number(min), closed) else {
            return Some(None);
        };
        let max = if max.is_empty() {
            Some(min)
        } else {
            number(max)
        };
        let Some(max) = max else { return Some(None) };
        if min > max || max > MAX_COUNT {
            return None;
        }
        self.rest.nth(len);
        Some(Some(format!("{{{text}}}")))
    }

    /// After `(`.
    fn group(&mut self) -> Option<()> {
        self.out.push('(');
        self.repeated = false;
        if self.rest.next_if_eq(&'?').is_none() {
            return Some(());
        }
        let named = self.rest.next_if_eq(&'P').is_some();
        if self.rest.next_if_eq(&'<').is_some() {
            let mut name = self.rest.by_ref().take_while(|c| *c != '>');
            return (name.next().is_some_and(is_word_char) && name.all(is_word_char)).then_some(());
        }
        if named {
            return None;
        }
        self.out.push('?');
        for flag in self.rest.by_ref() {
            self.out.push(flag);
            match flag {
                'i' | 'm' | 's' | 'U' | '-' => {}
                ':' | ')' => return Some(()),
                _ => return None,
            }
        }
        None
    }

    /// After `\`, outside of a class.
    fn escape(&mut self) -> Option<()> {
        let next = *self.rest.peek()?;
        match next {
            'Q' => {
                self.rest.next();
                self.quoted();
            }
            'A' | 'z' | 'b' | 'B' => {
                self.rest.next();
                self.out.push('\\');
                self.out.push(next);
                self.repeated = false;
            }
            _ => match self.escaped()? {
                Item::Char(c) => self.literal(c),
                Item::Class(class) => {
                    self.out.push('[');
                    self.out.push_str(class);
                    self.out.push(']');
                    self.repeated = false;
                }
            },
        }
        Some(())
    }

    /// After `\Q`: everything up to `\E` is literal.
    fn quoted(&mut self) {
        while let Some(c) = self.rest.next() {
            if c == '\\' && self.rest.next_if_eq(&'E').is_some() {
                return;
            }
            self.literal(c);
        }
    }

    /// After `\`: a character or a class.
    fn escaped(&mut self) -> Option<Item> {
        let c = self.rest.next()?;
        Some(Item::Char(match c {
            'd' => return Some(Item::Class("0-9")),
            'D' => return Some(Item::Class(r"\x00-/:-\x{10FFFF}")),
            's' => return Some(Item::Class(r"\t\n\f\r ")),
            'S' => return Some(Item::Class(r"\x00-\x08\x0B\x0E-\x1F!-\x{10FFFF}")),
            'w' => return Some(Item::Class("0-9A-Za-z_")),
            'W' => return Some(Item::Class(r"\x00-/:-@\x5B-\x5E`\x7B-\x{10FFFF}")),
            'a' => '\x07',
            'f' => '\x0c',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'v' => '\x0b',
            'x' => return self.hexadecimal().map(Item::Char),
            '0'..='7' => return self.octal(c).map(Item::Char),
            c if c.is_ascii() && !c.is_ascii_alphanumeric() => c,
            _ => return None,
        }))
    }

    fn hexadecimal(&mut self) -> Option<char> {
        let digits: String = if self.rest.next_if_eq(&'{').is_some() {
            let ahead: String = self.rest.clone().take(9).collect();
            let digits = ahead.split_once('}')?.0.to_owned();
            self.rest.nth(digits.chars().count());
            digits
        } else {
            [self.rest.next()?, self.rest.next()?].iter().collect()
        };
        let hex = !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_hexdigit());
        hex.then(|| u32::from_str_radix(&digits, 16).ok())
            .flatten()
            .and_then(char::from_u32)
    }

    /// `\123`. A single digit other than zero is a back reference, which RE2 does not support.
    fn octal(&mut self, first: char) -> Option<char> {
        if first != '0' && !self.rest.peek().is_some_and(is_octal_digit) {
            return None;
        }
        let mut value = first.to_digit(8)?;
        for _ in 0..2 {
            let Some(next) = self.rest.next_if(is_octal_digit) else {
                break;
            };
            value = value * 8 + next.to_digit(8)?;
        }
        char::from_u32(value)
    }

    /// After `[`.
    fn class(&mut self) -> Option<()> {
        self.out.push('[');
        self.repeated = false;
        if self.rest.next_if_eq(&'^').is_some() {
            self.out.push('^');
        }
        let mut first = true;
        loop {
            let c = self.rest.next()?;
            if c == ']' && !first {
                self.out.push(']');
                return Some(());
            }
            first = false;
            if c == '[' && self.named_class()? {
                continue;
            }
            match self.item(c)? {
                Item::Class(class) => self.out.push_str(class),
                Item::Char(low) => self.range(low)?,
            }
        }
    }

    fn item(&mut self, c: char) -> Option<Item> {
        if c == '\\' {
            self.escaped()
        } else {
            Some(Item::Char(c))
        }
    }

    /// A character of a class, or a range that begins with it.
    fn range(&mut self, low: char) -> Option<()> {
        push_literal(&mut self.out, low);
        let mut ahead = self.rest.clone();
        if ahead.next() != Some('-') || ahead.peek().is_none_or(|c| *c == ']') {
            return Some(());
        }
        self.rest = ahead;
        let c = self.rest.next()?;
        let Item::Char(high) = self.item(c)? else {
            return None;
        };
        self.out.push('-');
        push_literal(&mut self.out, high);
        (low <= high).then_some(())
    }

    /// After `[` in a class: translates `:alpha:]`; `false` if it is something else.
    fn named_class(&mut self) -> Option<bool> {
        let mut ahead = self.rest.clone();
        if ahead.next() != Some(':') {
            return Some(false);
        }
        let rest: String = ahead.clone().take(16).collect();
        let Some((name, _)) = rest.split_once(":]") else {
            return Some(false);
        };
        if !CLASSES.contains(&name.trim_start_matches('^')) {
            return None;
        }
        ahead.nth(name.len() + 1);
        self.rest = ahead;
        let _ = write!(self.out, "[:{name}:]");
        Some(true)
    }
}

fn is_word_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

fn is_octal_digit(c: &char) -> bool {
    ('0'..='7').contains(c)
}

/// Parses a decimal number without leading zeros.
fn number(text: &str) -> Option<u32> {
    let plain = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    let shortest = text.len() < 2 || !text.starts_with('0');
    (plain && shortest).then(|| text.parse().unwrap_or(u32::MAX))
}

/// Appends a literal character, inside or outside of a class.
fn push_literal(out: &mut String, c: char) {
    if c.is_ascii_alphanumeric() || !c.is_ascii() {
        out.push(c);
    } else {
        let _ = write!(out, "\\x{:02x}", u32::from(c));
    }
}

const CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct",
    "space", "upper", "word", "xdigit",
];
/// As Go.
const MAX_COUNT: u32 = 1000;
/// As a complete query.
const MAX_PATTERN_LEN: usize = 1024;
/// Memory of a compiled expression.
pub(super) const MAX_COMPILED_LEN: usize = 32 << 10;

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a test measures time")]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The expected results are those of Go's `regexp.MatchString`.
    #[test]
    fn expressions_have_the_same_results_as_in_go() {
        let matching = [
            ("web", "my-web-1"),
            ("^(web|db)$", "db"),
            ("", "anything"),
            ("^$", ""),
            (r"\Qa.b\E+", "a.bb"),
            (r"\Qa.b", "a.b"),
            (r"^\x41\x{42}\103\07?$", "ABC"),
            (r"\_\<\-", "_<-"),
            ("a{,2}", "a{,2}"),
            ("^a{2,3}?$", "aaa"),
            ("x{a}", "x{a}"),
            (r"\b{start}", "a{start}"),
            ("^[[:alpha:][:^digit:]_]+$", "ab_"),
            ("^[]a]+$", "]a"),
            ("^[a[b]+$", "[ab"),
            ("^[[:word]+$", "[word:"),
            ("^[a&&b~~c]+$", "&~abc"),
            ("^[a-c-]+$", "a-c"),
            (r"^[\d\-x]+$", "1-x"),
            (r"^[\S]+\s[^\D]$", "ab 1"),
            (r"^[\W]+$", "[]{}@ é"),
            ("(?i)WEB", "web"),
            ("(?i:W)eb", "web"),
            ("(?P<name>a)b", "ab"),
            ("(?s).", "\n"),
            ("(?m)^b$", "a\nb\nc"),
            ("ü+", "für"),
            ("a # b", "a # b"),
        ];
        for (pattern, text) in matching {
            assert_eq!(
                is_match(pattern, text, MAX_COMPILED_LEN),
                Some(true),
                "{pattern} in {text}"
            );
        }
        for (pattern, text) in [
            ("^web$", "web1"),
            (".", "\n"),
            ("a$", "a\n"),
            (r"^\s$", "\x0b"),
            ("web", "WEB"),
        ] {
            assert_eq!(
                is_match(pattern, text, MAX_COMPILED_LEN),
                Some(false),
                "{pattern} in {text}"
            );
        }
        let invalid = [
            "(",
            ")",
            "[",
            "a**",
            "a+*",
            "a{2}{3}",
            "a{1001}",
            "a{3,2}",
            "*",
            "[b-a]",
            r"\8",
            r"\1",
            r"\y",
            r"\",
            r"\u0041",
            "(?x)a",
            "(?=a)",
            "(?<!a)",
            "(?P<>a)",
            "(?P=a)",
            "[[:none:]]",
            r"[a-\d]",
            r"\xg1",
            r"\x{110000}",
            r"\x{41",
            r"\pL",
            r"[\b]",
            "a{0,9999999999}{",
        ];
        for pattern in invalid {
            assert_eq!(is_match(pattern, "a", MAX_COMPILED_LEN), None, "{pattern}");
        }
    }

    #[test]
    fn no_expression_needs_much_time() {
        let text = "a".repeat(512);
        let patterns = [
            "(a*)*b".into(),
            "(a|a)*(a|a)*(a|a)*b".into(),
            "((((a{1,100}){1,100}){1,100}){1,100}){1,100}".into(),
            "(x+x+)+y".into(),
            "a?".repeat(250) + &"a".repeat(250) + "b",
            "(".repeat(1024),
            "(a".repeat(340),
            "(){1000}b".into(),
            "((((){1000}){1000}){1000}){1000}b".into(),
            "[".repeat(1024),
            "x".repeat(2000),
            "((?:(?:(?:(?:){1000}){1000}){1000}){1000}){1000}b".into(),
            "(?:a?){400}b".into(),
            "(a|aa|aaa|aaaa)*".repeat(40) + "b",
            "[a-z]*".repeat(100) + "b",
            "{".repeat(1024),
            "{1".repeat(512),
        ];
        for pattern in patterns {
            let start = std::time::Instant::now();
            assert_ne!(
                is_match(&pattern, &text, MAX_COMPILED_LEN),
                Some(true),
                "{pattern}"
            );
            assert!(
                start.elapsed() < std::time::Duration::from_secs(1),
                "{pattern}"
            );
        }
    }

    proptest! {
        #[test]
        fn no_input_panics(pattern in r"([\\\[\](){}*+?|^$.:,<>PQEabdsx019&~é-]|\(\?|\[:){0,40}", text in ".{0,20}") {
            let _ = is_match(&pattern, &text, MAX_COMPILED_LEN);
        }

        #[test]
        fn quoted_text_matches_itself(text in "[ -DF-~]{0,30}") {
            prop_assert_eq!(is_match(&format!("^\\Q{text}\\E$"), &text, MAX_COMPILED_LEN), Some(true));
        }
    }
}
