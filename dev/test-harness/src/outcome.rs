//! How the process of a test tells the runner its outcome. It writes to a file, so that a test that calls `exit(0)`
//! does not pass.

use std::fmt::Display;
use std::fs::File;
use std::io::Write;
use std::panic;
use std::sync::{Once, OnceLock};

/// Ends a test that cannot run on this machine. It is reported as ignored with this reason, or as
/// failed if `CI` is set.
pub fn cannot_run(reason: impl Display) -> ! {
    // The reason is not the payload, because a payload is lost if the test joins a thread.
    CANNOT_RUN.get_or_init(|| reason.to_string());
    panic::resume_unwind(Box::new(()))
}

/// Returns the reason that the test has passed to [`cannot_run`], if it has called that.
pub(crate) fn why_it_cannot_run() -> Option<&'static str> {
    CANNOT_RUN.get().map(String::as_str)
}

/// Tells the runner that this test uses the kernel's network or other programs. It does so right away, because the
/// test may hang and be killed.
pub(crate) fn note_scenario() {
    static NOTED: Once = Once::new();
    NOTED.call_once(|| write(SCENARIO_PREFIX));
}

/// Opens the file that the runner reads afterwards.
pub(crate) fn open(path: &str) {
    FILE.get_or_init(|| File::create(path).expect("the parent has created it"));
}

/// Does nothing under the standard harness, whose tests can use our helpers too.
pub(crate) fn write(text: &str) {
    if let Some(mut file) = FILE.get() {
        file.write_all(text.as_bytes()).expect("write the outcome");
    }
}

pub(crate) const PASSED: &str = "passed";
pub(crate) const CANNOT_RUN_PREFIX: &str = "cannot run: ";
pub(crate) const PANICKED_PREFIX: &str = "panicked: ";
/// May precede any of the above.
pub(crate) const SCENARIO_PREFIX: &str = "scenario\n";

static FILE: OnceLock<File> = OnceLock::new();
static CANNOT_RUN: OnceLock<String> = OnceLock::new();
