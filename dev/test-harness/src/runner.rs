//! Starts a process for each test, and decides how its outcome is reported.

use std::io::{self, Read, Seek};
use std::process::{Child, Command, ExitCode, ExitStatus, Stdio};
use std::sync::{PoisonError, RwLock};
use std::time::Duration;
use std::{env, fs, thread};

use libtest_mimic::{Arguments, Completion, Failed, Trial};
use tempfile::NamedTempFile;

use crate::child::{self, CANNOT_RUN_PREFIX, Mode, PASSED};
use crate::filters;
use crate::registry::Test;
use crate::wait::{poll, scaled};

/// Runs the tests of this binary. Takes the arguments of the standard harness.
pub fn main() -> ExitCode {
    let words: Vec<String> = env::args().skip(1).collect();
    if let [flag, name, outcome_path] = words.as_slice()
        && let Some(mode) = Mode::from_flag(flag)
    {
        return child::main(mode, name, outcome_path);
    }

    let (mut args, filters) = filters::parse(env::args());
    args.test_threads.get_or_insert_with(default_threads);

    // Tests that run alone come last, so that each does not wait for other long tests.
    let mut tests: Vec<&Test> = Test::all().collect();
    tests.sort_by_key(|test| (test.runs_alone, test.name()));
    assert!(
        !tests.is_empty(),
        "no tests: is `#[macro_use] extern crate test_harness;` missing?"
    );

    let has_filter = !filters.is_empty();
    let trials: Vec<Trial> = tests
        .into_iter()
        .map(|test| trial(test, &args, has_filter))
        .collect();
    filters::apply(&filters, &trials, &mut args);
    libtest_mimic::run(&args, trials).exit_code()
}

enum Outcome {
    Passed,
    CannotRun { reason: String },
    Failed { output: String },
}

fn default_threads() -> usize {
    if let Ok(threads) = env::var("RUST_TEST_THREADS") {
        return threads.parse().expect("RUST_TEST_THREADS is a number");
    }
    thread::available_parallelism().map_or(1, usize::from) * THREADS_PER_CORE
}

fn trial(test: &'static Test, args: &Arguments, has_filter: bool) -> Trial {
    // A slow test runs when a filter selects it. It stays flagged for `--ignored`, which would
    // otherwise leave it out.
    let is_deferred = test.is_slow && (!has_filter || args.ignored);
    let tier = if test.is_variant { VARIANT } else { SLOW };
    let ignore_reason = test.ignore_reason.or(is_deferred.then_some(tier));

    // libtest-mimic prints no reason for a test with the ignored flag.
    let wants_ignored = args.ignored || args.include_ignored;
    if let Some(reason) = ignore_reason
        && !wants_ignored
        && !args.list
    {
        return Trial::ignorable_test(test.name(), move || Ok(Completion::ignored_with(reason)))
            .with_kind(kind(test));
    }

    // nextest learns from the list which tests are ignored.
    let is_ignored = ignore_reason.is_some() || (args.list && is_listed_as_ignored(test));
    let captures = !args.nocapture;
    Trial::ignorable_test(test.name(), move || report(run(test, captures)?))
        .with_kind(kind(test))
        .with_ignored_flag(is_ignored)
}

/// The prefix of the name in lists. `.config/nextest.toml`, `.ci` and `dev/scripts/slow-tests` select
/// tests by it. libtest-mimic adds the outer brackets.
fn kind(test: &Test) -> &'static str {
    if test.is_variant {
        return "variant";
    }
    match (test.runs_alone, test.is_slow) {
        (true, true) => "alone] [slow",
        (true, false) => "alone",
        (false, true) => "slow",
        (false, false) => "",
    }
}

fn is_listed_as_ignored(test: &Test) -> bool {
    if is_set("CI") || !test.has_requirements() {
        return false;
    }
    let outcome = run_process(test, Mode::CheckRequirements, true);
    matches!(outcome, Ok(Outcome::CannotRun { .. }))
}

/// The only place that decides what happens to a test that cannot run.
fn report(outcome: Outcome) -> Result<Completion, Failed> {
    match outcome {
        Outcome::Passed => Ok(Completion::Completed),
        Outcome::Failed { output } => Err(output.into()),
        Outcome::CannotRun { reason } if is_set("CI") => {
            Err(format!("cannot run, and CI is set: {reason}").into())
        }
        // nextest reads only the exit code, and would count the test as passed.
        Outcome::CannotRun { reason } if is_set("NEXTEST") => {
            Err(format!("cannot run, and nextest cannot ignore a started test: {reason}").into())
        }
        Outcome::CannotRun { reason } => Ok(Completion::ignored_with(reason)),
    }
}

fn run(test: &Test, captures: bool) -> io::Result<Outcome> {
    if test.runs_alone {
        let _exclusive = MACHINE.write().unwrap_or_else(PoisonError::into_inner);
        run_process(test, Mode::Run, captures)
    } else {
        let _shared = MACHINE.read().unwrap_or_else(PoisonError::into_inner);
        run_process(test, Mode::Run, captures)
    }
}

fn run_process(test: &Test, mode: Mode, captures: bool) -> io::Result<Outcome> {
    let outcome_file = NamedTempFile::new()?;
    let mut command = Command::new(env::current_exe()?);
    command
        .args([mode.flag(), test.name()])
        .arg(outcome_file.path())
        .stdin(Stdio::null());
    crate::kernel::pass_result(&mut command);

    // The same commit gets the same result on every machine. `dev/scripts/explore` tries other seeds.
    if !is_set(SEED_VARIABLE) {
        command.env(SEED_VARIABLE, "1");
    }

    // A file, not a pipe: a program that outlives the test would keep a pipe open.
    let mut output_file = tempfile::tempfile()?;
    if captures {
        command.stdout(output_file.try_clone()?);
        command.stderr(output_file.try_clone()?);
    }
    let timeout = scaled(test.timeout());
    let status = wait_or_kill(command.spawn()?, timeout)?;

    let outcome = fs::read_to_string(outcome_file.path())?;
    if let Some(reason) = outcome.strip_prefix(CANNOT_RUN_PREFIX) {
        let reason = reason.to_owned();
        return Ok(Outcome::CannotRun { reason });
    }
    if outcome == PASSED && status.is_some_and(|status| status.success()) {
        return Ok(Outcome::Passed);
    }

    let mut bytes = Vec::new();
    output_file.rewind()?;
    output_file.read_to_end(&mut bytes)?;
    let printed = String::from_utf8_lossy(&bytes);
    let output = match status {
        Some(status) => format!("{printed}\nthe process of the test ended with {status}"),
        None => format!("{printed}\nthe test timed out after {timeout:?}"),
    };
    Ok(Outcome::Failed { output })
}

/// Returns `None` if the process had to be killed.
fn wait_or_kill(mut child: Child, timeout: Duration) -> io::Result<Option<ExitStatus>> {
    let status = poll(timeout, || child.try_wait().transpose()).transpose()?;
    if status.is_none() {
        child.kill()?;
        child.wait()?;
    }
    Ok(status)
}

fn is_set(variable: &str) -> bool {
    env::var_os(variable).is_some_and(|value| !value.is_empty())
}

const SEED_VARIABLE: &str = "PROPTEST_RNG_SEED";
const SLOW: &str = "second tier: run dev/scripts/slow-tests";
const VARIANT: &str = "a variant of another test: .ci/full runs it";

/// Tests of networks wait most of the time.
const THREADS_PER_CORE: usize = 3;

/// Held exclusively by a test that runs alone.
static MACHINE: RwLock<()> = RwLock::new(());
