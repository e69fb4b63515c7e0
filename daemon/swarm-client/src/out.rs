//! The only module that prints: results to standard output, progress and errors to standard error.
//!
//! Much of the text comes from other nodes or from specifications, so everything except [`bytes()`]
//! is [escaped](crate::escape). Line breaks pass, because results span several lines; where a value
//! must stay on one line, use [`escape::single_line`].
//!
//! Failures to write are ignored: the reader may have closed the pipe.

use std::fmt::Display;
use std::io::Write as _;

use crate::escape;

/// Prints a line of the result to standard output.
pub fn line(text: impl Display) {
    let text = escape::multi_line(&text.to_string());
    let mut stdout = std::io::stdout().lock();
    let _ = writeln!(stdout, "{text}");
    let _ = stdout.flush();
}

/// Prints a line about progress or an error to standard error.
pub fn stderr_line(text: impl Display) {
    let text = escape::multi_line(&text.to_string());
    let _ = writeln!(std::io::stderr().lock(), "{text}");
}

/// Prints a warning to standard error, always on one line.
pub fn warning(text: impl Display) {
    let text = escape::single_line(&text.to_string());
    stderr_line(format_args!("WARNING: {text}"));
}

/// Prints a task's output unchanged, as `docker service logs` does.
pub fn bytes(to_stderr: bool, bytes: &[u8]) {
    let _ = if to_stderr {
        std::io::stderr().lock().write_all(bytes)
    } else {
        std::io::stdout().lock().write_all(bytes)
    };
}

/// Prints a JSON value over several lines, as `docker inspect` does.
pub fn json(value: &serde_json::Value) {
    line(format_args!("{value:#}"));
}
