//! Reads keys from standard input without showing them on the terminal.

use std::io::{self, BufRead as _, IsTerminal as _, Read as _};

use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr,
};

use crate::out;

/// Reads one line and trims it. On a terminal, it prints `prompt` and turns off the echo.
///
/// The terminal is restored when the future completes or is dropped. The caller should therefore
/// handle SIGINT by dropping the future, instead of letting the signal kill the process.
///
/// # Errors
///
/// Standard input cannot be read, or the terminal cannot be configured.
pub async fn read_secret(prompt: &str) -> io::Result<String> {
    let _echo_off = if io::stdin().is_terminal() {
        let echo_off = EchoOff::new()?;
        out::stderr_line(prompt);
        Some(echo_off)
    } else {
        None
    };

    // A blocking read cannot be cancelled, so use a detached thread. Runtime shutdown would wait for
    // `spawn_blocking`.
    let (sender, receiver) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || sender.send(read_line()));
    receiver.await.map_err(io::Error::other)?
}

/// Keeps the terminal's echo off until it is dropped.
struct EchoOff {
    original: Termios,
}

impl EchoOff {
    fn new() -> io::Result<Self> {
        let original = tcgetattr(io::stdin())?;

        let mut hidden = original.clone();
        hidden.local_modes.remove(LocalModes::ECHO);

        // Still echo the newline, so that the next output starts on a line of its own.
        hidden.local_modes.insert(LocalModes::ECHONL);

        // Ctrl-\ would kill the process with the echo off, and after Ctrl-Z and `fg` the shell
        // would have turned it on again.
        hidden.special_codes[SpecialCodeIndex::VQUIT] = DISABLED;
        hidden.special_codes[SpecialCodeIndex::VSUSP] = DISABLED;

        tcsetattr(io::stdin(), OptionalActions::Now, &hidden)?;
        Ok(Self { original })
    }
}

impl Drop for EchoOff {
    fn drop(&mut self) {
        // Discard unread input, or the shell would receive and display a half-typed key.
        let _ = tcsetattr(io::stdin(), OptionalActions::Flush, &self.original);
    }
}

fn read_line() -> io::Result<String> {
    let mut line = String::new();
    io::stdin().lock().take(MAX_LINE_LEN).read_line(&mut line)?;
    Ok(line.trim().to_owned())
}

/// `_POSIX_VDISABLE` on Linux.
const DISABLED: u8 = 0;
const MAX_LINE_LEN: u64 = 1024;
