//! The panics of a test, including those that do not reach its own thread or happen in another process.

use std::panic;
use std::sync::{Mutex, OnceLock, PoisonError};

/// Fails the test if the code under test panics on any thread, even if a runtime catches the panic.
///
/// Call it in `main` of an integration test. Panics in files below `tests/` do not count, so a test
/// can still inject one.
pub fn forbid_background_panics() {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        let is_injected = panic
            .location()
            .is_some_and(|at| at.file().contains("tests/"));

        // Tests simulate a crash by shutting down a tokio runtime, whose timers then panic.
        let text = panic.to_string();
        if !is_injected && !text.contains("is being shutdown") {
            FIRST_PANIC.get_or_init(|| text);
        }
        print(panic);
    }));
}

/// Checks that the output of a Rust program reports no panic.
///
/// # Panics
///
/// If it does.
#[track_caller]
pub fn assert_no_panic(program: &str, output: &str) {
    assert!(
        !output.contains(" panicked at "),
        "{program} has panicked:\n{output}"
    );
}

/// Collects the messages for [`recorded_panics`].
pub(crate) fn record_panics() {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        let mut messages = MESSAGES.lock().unwrap_or_else(PoisonError::into_inner);
        messages.truncate(1);
        messages.push(excerpt(&panic.to_string()));
        print(panic);
    }));
}

/// The first panic and the last one. The last has ended the test, but it may only say that another thread has panicked.
pub(crate) fn recorded_panics() -> String {
    let messages = MESSAGES.lock().unwrap_or_else(PoisonError::into_inner);
    messages.join("\n")
}

/// Shortens a message, because some contain a whole log.
fn excerpt(message: &str) -> String {
    let mut lines = Vec::new();
    for line in message.lines().take(EXCERPT_LINES) {
        lines.push(line.chars().take(EXCERPT_WIDTH).collect::<String>());
    }
    lines.join("\n")
}

const EXCERPT_LINES: usize = 12;
const EXCERPT_WIDTH: usize = 400;

static MESSAGES: Mutex<Vec<String>> = Mutex::new(Vec::new());
pub(crate) static FIRST_PANIC: OnceLock<String> = OnceLock::new();
