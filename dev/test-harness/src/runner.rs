//! Starts a process for each test, and decides how its outcome is reported.

use std::io::{self, Read, Seek};
use std::process::{Child, Command, ExitCode, ExitStatus, Stdio};
use std::sync::{Mutex, PoisonError, RwLock};
use std::time::Duration;
use std::{env, fs, thread};

use libtest_mimic::{Arguments, Completion, Failed, Trial};
use tempfile::NamedTempFile;

use crate::child::{self, Mode};
use crate::failure::{Failure, list_entry};
use crate::outcome::{CANNOT_RUN_PREFIX, PANICKED_PREFIX, PASSED, SCENARIO_PREFIX};
use crate::registry::Test;
use crate::wait::{poll, scaled};
use crate::{filters, second_try};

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
    let conclusion = libtest_mimic::run(&args, trials);

    // The output of a failed scenario can have thousands of lines, so the reasons are repeated below it.
    print(&FAILURES.lock().unwrap_or_else(PoisonError::into_inner));
    conclusion.exit_code()
}

enum Outcome {
    Passed { output: String },
    CannotRun { reason: String },
    Failed(Failure),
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
    Trial::ignorable_test(test.name(), move || report(test, run(test, captures)?))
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
fn report(test: &Test, outcome: Outcome) -> Result<Completion, Failed> {
    let fail = |reason: &str, output: &str| {
        let mut failures = FAILURES.lock().unwrap_or_else(PoisonError::into_inner);
        failures.push_str(&list_entry("failed", test, reason));
        Err(output.into())
    };

    let problem = match outcome {
        Outcome::Passed { .. } => return Ok(Completion::Completed),
        Outcome::Failed(failure) => return fail(&failure.reason, &failure.output),
        Outcome::CannotRun { reason } if is_set("CI") => {
            format!("cannot run, and CI is set: {reason}")
        }
        // nextest reads only the exit code, and would count the test as passed.
        Outcome::CannotRun { reason } if is_set("NEXTEST") => {
            format!("cannot run, and nextest cannot ignore a started test: {reason}")
        }
        Outcome::CannotRun { reason } => return Ok(Completion::ignored_with(reason)),
    };
    fail(&problem, &problem)
}

fn run(test: &Test, captures: bool) -> io::Result<Outcome> {
    let first = if test.runs_alone {
        run_alone(test, captures)?
    } else {
        let _shared = MACHINE.read().unwrap_or_else(PoisonError::into_inner);
        run_process(test, Mode::Run, captures)?
    };
    let failure = match first {
        Outcome::Failed(failure) if second_try::claim(test, &failure)? => failure,
        outcome @ (Outcome::Passed { .. } | Outcome::CannotRun { .. } | Outcome::Failed(_)) => {
            return Ok(outcome);
        }
    };

    // Such a failure is often a rare fault of the product, and the two outputs are all that there is to find it by.
    // If the second try fails too, libtest-mimic prints its output.
    let name = test.name();
    print(&format!(
        "\n---- {name}: the first try ----\n{}\n\n",
        failure.output
    ));
    let second = run_alone(test, captures)?;
    if let Outcome::Passed { output } = &second {
        print(&format!(
            "\n---- {name}: the second try, which passed ----\n{output}\n"
        ));
    }
    Ok(second)
}

fn run_alone(test: &Test, captures: bool) -> io::Result<Outcome> {
    let _exclusive = MACHINE.write().unwrap_or_else(PoisonError::into_inner);
    run_process(test, Mode::Run, captures)
}

fn run_process(test: &Test, mode: Mode, captures: bool) -> io::Result<Outcome> {
    let outcome_file = NamedTempFile::new()?;
    let mut command = Command::new(env::current_exe()?);
    command
        .args([mode.flag(), test.name()])
        .arg(outcome_file.path())
        .env_remove(second_try::VARIABLE)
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

    let mut bytes = Vec::new();
    output_file.rewind()?;
    output_file.read_to_end(&mut bytes)?;
    let output = String::from_utf8_lossy(&bytes).into_owned();

    let written = fs::read_to_string(outcome_file.path())?;
    let is_scenario = written.starts_with(SCENARIO_PREFIX) && !test.is_unit_test();
    let outcome = written.trim_start_matches(SCENARIO_PREFIX);
    if let Some(reason) = outcome.strip_prefix(CANNOT_RUN_PREFIX) {
        let reason = reason.to_owned();
        return Ok(Outcome::CannotRun { reason });
    }
    if outcome == PASSED && status.is_some_and(|status| status.success()) {
        return Ok(Outcome::Passed { output });
    }

    let end = match status {
        Some(status) => format!("the process of the test ended with {status}"),
        None => format!("the test timed out after {timeout:?}"),
    };

    // A test that returns an error prints it last.
    let reason = match (outcome.strip_prefix(PANICKED_PREFIX), output.lines().last()) {
        (Some(panics), _) => panics.to_owned(),
        (None, Some(line)) => format!("{end}; its last line was: {line}"),
        (None, None) => end.clone(),
    };
    Ok(Outcome::Failed(Failure {
        reason,
        output: format!("{output}\n{end}"),
        is_scenario,
    }))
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

#[expect(clippy::print_stdout, reason = "part of the report")]
fn print(text: &str) {
    print!("{text}");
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
/// The list of the failed tests.
static FAILURES: Mutex<String> = Mutex::new(String::new());
