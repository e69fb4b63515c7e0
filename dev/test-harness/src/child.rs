//! The process of one test.

use std::panic;
use std::process::ExitCode;

use crate::outcome::{self, CANNOT_RUN_PREFIX, PANICKED_PREFIX, PASSED};
use crate::panics::{FIRST_PANIC, record_panics, recorded_panics};
use crate::programs::require_program;
use crate::registry::{Privileges, Test};
use crate::times::Stopwatch;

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
    outcome::open(outcome_path);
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

    match (outcome::why_it_cannot_run(), result) {
        (Some(reason), _) => outcome::write(&format!("{CANNOT_RUN_PREFIX}{reason}")),
        (None, Ok(code)) if code == ExitCode::SUCCESS => outcome::write(PASSED),
        (None, Ok(_)) => return ExitCode::FAILURE,
        (None, Err(_)) => {
            outcome::write(&format!("{PANICKED_PREFIX}{}", recorded_panics()));
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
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
        outcome::cannot_run("needs Linux");
    }
}
