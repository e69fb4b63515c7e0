//! Command lines that we suggest to an operator.
//!
//! People paste them into a root shell, and the names in them come from other nodes, from workloads and from
//! the host's configuration. [`shell!`](crate::shell!) therefore quotes every value that it inserts.

use std::{
    fmt::{self, Display},
    ops::AddAssign,
};

/// Formats a [`CommandLine`], and quotes each value so that a shell reads it as a single word.
///
/// The values are listed after the template, as `name` or `name = expression`. Unlike `format!`, the template
/// cannot capture a variable implicitly, so none escapes the quoting. Do not put quotes around a placeholder.
///
/// ```
/// use overlay_linux::shell;
///
/// let device = "a;b";
/// let show = shell!("ip link show dev {device}", device);
/// assert_eq!(show.to_string(), "ip link show dev 'a;b'");
///
/// // A command line is already quoted, and is inserted as it is.
/// let inside = shell!("nsenter -n -t {pid} {show}", pid = 7, show);
/// assert_eq!(inside.to_string(), "nsenter -n -t 7 ip link show dev 'a;b'");
/// ```
///
/// ```compile_fail
/// let device = "a;b";
/// overlay_linux::shell!("ip link show dev {device}");
/// ```
#[macro_export]
macro_rules! shell {
    (@quote $name:ident) => { $crate::shell!(@quote $name $name) };
    (@quote $name:ident $value:expr) => {{
        #[allow(unused_imports)]
        use $crate::shell::Argument as _;
        $value.quoted()
    }};
    ($template:literal $(, $name:ident $(= $value:expr)?)* $(,)?) => {
        // A format string that comes from another macro cannot capture variables.
        $crate::shell::CommandLine::from_quoted(::std::format_args!(
            ::std::concat!($template)
            $(, $name = $crate::shell!(@quote $name $($value)?))*
        ))
    };
}

/// A command for a POSIX shell, or a part of one, in which all names are quoted.
#[derive(Clone, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct CommandLine(String);

/// A value that [`shell!`](crate::shell!) can insert.
pub trait Argument {
    /// Returns the value as a single word.
    fn quoted(&self) -> CommandLine;
}

impl CommandLine {
    /// Quotes each value, and separates them with spaces.
    pub fn words<T: Display>(values: impl IntoIterator<Item = T>) -> Self {
        let words = Vec::from_iter(values.into_iter().map(|value| value.quoted().0));
        Self(words.join(" "))
    }

    /// Whether there is no text at all.
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Takes precedence over [`Argument::quoted`], so that the macro quotes nothing twice.
    #[doc(hidden)]
    #[must_use]
    pub fn quoted(&self) -> Self {
        self.clone()
    }

    #[doc(hidden)]
    pub fn from_quoted(text: fmt::Arguments<'_>) -> Self {
        Self(text.to_string())
    }
}

impl<T: Display + ?Sized> Argument for T {
    fn quoted(&self) -> CommandLine {
        CommandLine(quote(&self.to_string()))
    }
}

impl AddAssign for CommandLine {
    fn add_assign(&mut self, rest: Self) {
        self.0 += &rest.0;
    }
}

impl Display for CommandLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A precision is ignored, because it could cut off a closing quote.
        f.write_str(&self.0)
    }
}

impl From<CommandLine> for String {
    fn from(line: CommandLine) -> Self {
        line.0
    }
}

fn quote(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:/=@".contains(&byte);
    if !text.is_empty() && text.bytes().all(is_plain) {
        return text.to_owned();
    }

    // A backslash goes outside the quotes too, because fish would take it for an escape inside them.
    let mut word = String::from('\'');
    for character in text.chars() {
        if matches!(character, '\'' | '\\') {
            word.extend(['\'', '\\', character, '\'']);
        } else {
            word.push(character);
        }
    }
    word + "'"
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::CommandLine;

    #[test]
    fn a_shell_reads_every_name_as_it_is() {
        let mut names = Vec::from_iter((1..128).map(|byte| char::from(byte).to_string()));
        names.extend(
            [
                "",
                "a b",
                "a;echo${IFS}b",
                "$(echo)",
                "{a,b}",
                r"\'",
                "Köln",
            ]
            .map(From::from),
        );

        let last = "it's";
        let line = shell!(
            r"printf '%s\0' {names} key={last}",
            names = CommandLine::words(&names),
            last
        );
        let output = Command::new("sh").arg("-c").arg(line.0).output().unwrap();

        let expected = names.join("\0") + "\0key=it's\0";
        assert_eq!(String::from_utf8(output.stdout).unwrap(), expected);
    }

    #[test]
    fn an_ordinary_name_needs_no_quotes() {
        let line = shell!(
            "ssh {login} -p {port}",
            login = "root@node-1.lan",
            port = 22
        );
        assert_eq!(line.0, "ssh root@node-1.lan -p 22");
    }
}
