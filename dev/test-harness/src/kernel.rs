//! Skips the tests that need a data plane on a kernel that cannot run one, such as that of WSL2.
//!
//! The check is too slow to repeat for each test, so the runner makes it once, in a process of its own.

use std::env;
use std::fmt::Display;
use std::process::{self, Command};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::outcome::{cannot_run, note_scenario};

/// For `main`: if this check fails, the binary's tests that need namespaces cannot run.
#[expect(clippy::print_stdout, reason = "the result for the runner")]
pub fn set_kernel_check<E: Display>(check: fn() -> Result<(), Vec<E>>) {
    HAS_CHECK.store(true, Ordering::Relaxed);
    if env::args().nth(1).as_deref() != Some(FLAG) {
        return;
    }

    // Without namespaces this prints nothing, because each test already reports that.
    #[cfg(target_os = "linux")]
    crate::linux::acquire(crate::registry::Privileges::Namespaces);
    if let Some(failure) = check().err().unwrap_or_default().first() {
        print!("{failure}");
    }
    process::exit(0);
}

/// Ends the test if the [kernel check](set_kernel_check) has failed. The options for namespaces imply this.
pub fn require_kernel() {
    note_scenario();

    let failure = env::var(VARIABLE).unwrap_or_default();
    if !failure.is_empty() {
        cannot_run(format!("this kernel cannot run the data plane: {failure}"));
    }
}

/// Gives the result of the check to the process of a test.
pub(crate) fn pass_result(test: &mut Command) {
    if HAS_CHECK.load(Ordering::Relaxed) {
        test.env(VARIABLE, &*FAILURE);
    }
}

fn run_check() -> String {
    let output = env::current_exe().and_then(|program| Command::new(program).arg(FLAG).output());
    String::from_utf8_lossy(&output.expect("run the kernel check").stdout).into_owned()
}

const FLAG: &str = "--check-kernel";
const VARIABLE: &str = "TEST_KERNEL_FAILURE";

static HAS_CHECK: AtomicBool = AtomicBool::new(false);
static FAILURE: LazyLock<String> = LazyLock::new(run_check);
