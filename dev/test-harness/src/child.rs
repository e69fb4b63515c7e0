//! The process of one test. It writes its outcome to a file, so that a test that calls `exit(0)`
//! does not pass.

use std::fmt::Display;
use std::fs::File;
use std::io::Write;
use std::panic;
use std::process::ExitCode;
use std::sync::{Once, OnceLock};

use crate::panics::{FIRST_PANIC, record_panics, recorded_panics};
use crate::programs::require_program;
use crate::registry::{Privileges, Test};
use crate::times::Stopwatch;

/// Ends a test that cannot run on this machine. It is reported as ignored with this reason, or as
/// failed if `CI` is set.
pub fn cannot_run(reason: impl Display) -> ! {
    // The reason is not the payload, because a payload is lost if the test joins a thread.
    CANNOT_RUN.get_or_init(|| reason.to_string());
    panic::resume_unwind(Box::new(()))
}

/// Tells the runner that this test uses the kernel's network or other programs. It does so right away, because the
/// test may hang and be killed.
pub(crate) fn note_scenario() {
    static NOTED: Once = Once::new();
    NOTED.call_once(|| write_outcome(SCENARIO_PREFIX));
}

/// What the process does.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Mode {
    Run,
    CheckRequirements,
}

impl Mode {
    pub(crate) const fn flag(self) -> &'static str {
        match self {
            Self::Run => "--run-one-test",
            Self::CheckRequirements => "--check-one-test",
        }
    }

    pub(crate) fn from_flag(flag: &str) -> Option<Self> {
        [Self::Run, Self::CheckRequirements]
            .into_iter()
            .find(|mode| mode.flag() == flag)
    }
}

/// Runs the test on the main thread: only a process with one thread can enter a user namespace.
pub(crate) fn main(mode: Mode, name: &str, outcome_path: &str) -> ExitCode {
    let test = Test::all()
        .find(|test| test.name() == name)
        .expect("the parent has the same tests");
    // Open the files now. The test may change its user and its mounts.
    OUTCOME_FILE.get_or_init(|| File::create(outcome_path).expect("the parent has created it"));
    let stopwatch = Stopwatch::start();
    record_panics();

    let result = panic::catch_unwind(|| {
        meet_requirements(test);
        let code = match mode {
            Mode::Run => (test.function)(),
            Mode::CheckRequirements => ExitCode::SUCCESS,
        };
        assert!(
            FIRST_PANIC.get().is_none(),
            "the code under test has panicked"
        );
        code
    });
    if mode == Mode::Run
        && let Some(stopwatch) = stopwatch
    {
        stopwatch.record(test);
    }

    match (CANNOT_RUN.get(), result) {
        (Some(reason), _) => write_outcome(&format!("{CANNOT_RUN_PREFIX}{reason}")),
        (None, Ok(code)) if code == ExitCode::SUCCESS => write_outcome(PASSED),
        (None, Ok(_)) => return ExitCode::FAILURE,
        (None, Err(_)) => {
            write_outcome(&format!("{PANICKED_PREFIX}{}", recorded_panics()));
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

/// Does nothing under the standard harness, whose tests can use our helpers too.
fn write_outcome(text: &str) {
    if let Some(mut file) = OUTCOME_FILE.get() {
        file.write_all(text.as_bytes()).expect("write the outcome");
    }
}

fn meet_requirements(test: &Test) {
    for program in test.programs {
        require_program(program);
    }

    if test.privileges != Privileges::Unchanged {
        crate::kernel::require_kernel();
        #[cfg(target_os = "linux")]
        crate::linux::acquire(test.privileges);
        #[cfg(not(target_os = "linux"))]
        cannot_run("needs Linux");
    }
}

pub(crate) const PASSED: &str = "passed";
pub(crate) const CANNOT_RUN_PREFIX: &str = "cannot run: ";
pub(crate) const PANICKED_PREFIX: &str = "panicked: ";
/// May precede any of the above.
pub(crate) const SCENARIO_PREFIX: &str = "scenario\n";

static OUTCOME_FILE: OnceLock<File> = OnceLock::new();
static CANNOT_RUN: OnceLock<String> = OnceLock::new();
