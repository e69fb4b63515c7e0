//! Reads keys from standard input without showing them on the terminal.

use std::io::{self, BufRead as _, IsTerminal as _, Read as _};

use rustix::termios::{OptionalActions, Termios, tcgetattr, tcsetattr};

/// Reads one line, without its ending. On a terminal, it prints `prompt` and turns off the echo.
///
/// The terminal is restored when the future completes or is dropped. The caller should therefore
/// handle SIGINT by dropping the future, instead of letting the signal kill the process.
///
/// # Errors
///
/// Standard input cannot be read, or the terminal cannot be configured.
pub async fn read_secret(prompt: &str) -> io::Result<String> {
    if !io::stdin().is_terminal() {
        return on_thread(read_line).await;
    }

    let _saved = SavedTerminal(tcgetattr(io::stdin())?);
    let prompt = format!("{prompt} ");
    on_thread(|| rpassword::prompt_password(prompt)).await
}

/// Restores the terminal when a signal ends the program while `rpassword` is still reading.
struct SavedTerminal(Termios);

impl Drop for SavedTerminal {
    fn drop(&mut self) {
        // This fails only if the terminal is gone.
        let _ = tcsetattr(io::stdin(), OptionalActions::Flush, &self.0);
    }
}

/// A blocking read cannot be cancelled, and the runtime's shutdown would wait for `spawn_blocking`.
async fn on_thread(
    read: impl FnOnce() -> io::Result<String> + Send + 'static,
) -> io::Result<String> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || sender.send(read()));
    let line = receiver.await.map_err(io::Error::other)??;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

fn read_line() -> io::Result<String> {
    let mut line = String::new();
    io::stdin().lock().take(MAX_LINE_LEN).read_line(&mut line)?;
    Ok(line)
}

pub(crate) const MAX_LINE_LEN: u64 = 1024;
