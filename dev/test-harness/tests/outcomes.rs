//! How the tests of the examples `samples` and `unstable` are reported.

use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

#[test]
fn a_test_that_cannot_run_is_ignored_with_its_reason() {
    let output = run_samples(&["lacks"], &[]).expect("success");
    assert!(output.contains("0 passed; 0 failed; 2 ignored"), "{output}");
    assert!(output.contains("needs the program no-such"), "{output}");
    assert!(output.contains("needs a quantum link"), "{output}");
}

#[test]
fn a_test_that_cannot_run_fails_in_ci() {
    let output = run_samples(&["lacks"], &["CI"]).expect_err("failure");
    assert!(output.contains("0 passed; 2 failed; 0 ignored"), "{output}");
    assert!(output.contains("needs a quantum link"), "{output}");
}

#[test]
fn a_test_that_cannot_run_never_passes_in_nextest() {
    let list = ["--list", "--ignored", "lacks"];
    let ignored = run_samples(&list, &["NEXTEST"]).expect("success");
    assert_eq!(ignored.trim(), "lacks_a_program: test");

    let ignored_in_ci = run_samples(&list, &["NEXTEST", "CI"]).expect("success");
    assert_eq!(ignored_in_ci.trim(), "");

    run_samples(&["--exact", "module::lacks_a_feature"], &["NEXTEST"]).expect_err("failure");
}

#[test]
fn only_a_test_that_returns_successfully_passes() {
    let output = run_samples(&["--skip", "lacks"], &[]).expect_err("failure");
    assert!(output.contains("2 passed; 4 failed; 4 ignored"), "{output}");
    assert!(output.contains("run dev/scripts/slow-tests"), "{output}");
    assert!(output.contains("the message of the panic"), "{output}");
}

#[test]
fn an_ignored_test_runs_only_on_request() {
    let output = run_samples(&["is_long"], &["CI"]).expect("success");
    assert!(output.contains("takes an hour"), "{output}");

    let output = run_samples(&["--ignored"], &[]).expect("success");
    assert!(output.contains("4 passed; 0 failed; 0 ignored"), "{output}");
}

#[test]
fn a_slow_test_runs_when_a_filter_selects_it() {
    for args in [
        &["[slow]"][..],
        &["second_tier"],
        &["second_tier", "--ignored"],
    ] {
        let output = run_samples(args, &[]).expect("success");
        assert!(output.contains("2 passed; 0 failed; 0 ignored"), "{output}");
    }
}

#[test]
fn a_variant_runs_when_a_filter_selects_it() {
    for filter in ["[variant]", "once_more"] {
        let output = run_samples(&[filter], &[]).expect("success");
        assert!(output.contains("1 passed; 0 failed; 0 ignored"), "{output}");
    }

    let output = run_samples(&["once_more", "--skip", "[variant]"], &[]).expect("success");
    assert!(output.contains("0 passed; 0 failed; 0 ignored"), "{output}");
}

#[test]
fn a_test_runs_if_any_filter_matches_and_it_is_not_skipped() {
    let output = run_samples(&["passes", "--skip", "tier_alone", "second"], &[]).expect("success");
    assert!(output.contains("3 passed; 0 failed; 0 ignored"), "{output}");
    assert!(output.contains("9 filtered out"), "{output}");
}

#[test]
fn a_test_that_hangs_fails() {
    let output = example("samples")
        .args(["--ignored", "is_long"])
        .envs([("REALLY", "1"), ("TIMEOUT_FACTOR", "0")])
        .output()
        .unwrap();

    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stdout).contains("the test timed out"));
}

#[test]
fn the_seed_is_fixed_unless_the_user_chooses_one() {
    for (chosen, expected) in [("", "1"), ("7", "7")] {
        let output = example("samples")
            .args(["--nocapture", "--exact", "passes"])
            .env("PROPTEST_RNG_SEED", chosen)
            .output()
            .unwrap();

        let printed = String::from_utf8_lossy(&output.stderr);
        assert_eq!(printed.trim(), format!("seed: Ok({expected:?})"));
    }
}

#[test]
fn times_are_recorded_on_request() {
    let file = tempfile::NamedTempFile::new().unwrap();
    example("samples")
        .args(["--exact", "second_tier"])
        .env("TEST_TIMES", file.path())
        .output()
        .unwrap();

    let line = fs::read_to_string(file).unwrap();
    let times = line.strip_suffix("\tslow\tpackage\tsecond_tier\n").unwrap();
    let (wall, cpu) = times.split_once('\t').unwrap();
    assert!(wall.parse::<f64>().is_ok() && cpu.parse::<f64>().is_ok());
}

#[test]
fn a_panic_in_the_background_fails_a_test_that_returns() {
    let output = run_samples(&["background"], &[]).expect_err("failure");
    assert!(
        output.contains("the code under test has panicked"),
        "{output}"
    );
}

#[test]
fn a_scenario_that_fails_once_is_listed_and_passes() {
    let folder = tempfile::tempdir().unwrap();
    let output = run_unstable(folder.path(), &["scenario_d"]).expect("success");
    assert!(output.contains("1 passed; 0 failed"), "{output}");
    assert!(output.contains("output of try 1"), "{output}");
    assert!(output.contains("output of try 2"), "{output}");

    let list = fs::read_to_string(folder.path().join("list")).unwrap();
    assert!(list.starts_with("repeated: package scenario_d\n"), "{list}");
    assert!(list.ends_with("    d fails on try 1\n"), "{list}");
}

#[test]
fn the_second_try_runs_alone() {
    let folder = tempfile::tempdir().unwrap();
    let output = run_unstable(folder.path(), &["neighbour", "--test-threads=2"]).expect("success");
    assert!(output.contains("the second try, which passed"), "{output}");
}

#[test]
fn a_scenario_that_fails_twice_fails() {
    let folder = tempfile::tempdir().unwrap();
    let output = run_unstable(folder.path(), &["broken"]).expect_err("failure");
    assert!(output.contains("output of try 1"), "{output}");
    assert!(output.contains("output of try 2"), "{output}");
    assert!(output.ends_with("    broken fails on try 2\n"), "{output}");
}

#[test]
fn a_unit_test_or_a_simulation_is_never_repeated() {
    let folder = tempfile::tempdir().unwrap();
    let output = run_unstable(folder.path(), &["unit", "simulation"]).expect_err("failure");
    assert!(output.contains("0 passed; 2 failed"), "{output}");
    assert!(!folder.path().join("list").exists());
}

#[test]
fn a_fourth_unstable_scenario_fails_even_in_another_binary() {
    let folder = tempfile::tempdir().unwrap();
    run_unstable(folder.path(), &["scenario_a", "scenario_b", "scenario_c"]).expect("success");
    run_unstable(folder.path(), &["scenario_d"]).expect_err("failure");
}

#[test]
fn nothing_is_repeated_by_default() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = example("unstable");
    run(command.arg("scenario_a").env("TRIES", folder.path())).expect_err("failure");
}

#[test]
fn the_last_lines_give_each_failed_test_with_its_reason() {
    let output = run_samples(&["--skip", "feature"], &["CI"]).expect_err("failure");
    let (_, last_lines) = output.split_once(" filtered out; ").unwrap();

    for (name, reason) in [
        ("panics", "the message of the panic"),
        ("ignores_a_background_panic", "nobody looks"),
        ("returns_an_error", "the error"),
        ("exits_early", "ended with exit status: 0"),
        ("lacks_a_program", "needs the program no-such"),
    ] {
        let mut entries = last_lines.split("failed: package ");
        let entry = entries.find(|entry| entry.starts_with(name));
        assert!(
            entry.is_some_and(|entry| entry.contains(reason)),
            "{name}: {last_lines}"
        );
    }
}

#[test]
fn ci_finds_the_failed_tests_of_both_harnesses() {
    // A bad factor makes another test of this binary panic.
    let mut standard = Command::new(env::current_exe().unwrap());
    standard
        .arg("a_stable_result_may_have")
        .env("TIMEOUT_FACTOR", "many")
        .env_remove("RUST_TEST_NOCAPTURE");
    let ours = run_samples(&["--exact", "panics", "passes"], &[]).expect_err("failure");
    let log = tempfile::NamedTempFile::new().unwrap();
    fs::write(&log, ours + &run(&mut standard).expect_err("failure")).unwrap();

    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../.ci/failures.awk");
    let list = run(Command::new("awk").args(["-f", script]).arg(log.path())).expect("success");
    let lines: Vec<&str> = list.lines().collect();
    assert_eq!(lines.len(), 6, "{list}");
    assert_eq!(lines[0], "failed: package panics");
    assert_eq!(lines[2], "    the message of the panic");
    assert_eq!(
        lines[3],
        "failed: a_stable_result_may_have_one_relapse_before_it"
    );
    assert!(lines[5].contains("TIMEOUT_FACTOR is an integer"), "{list}");
}

#[test]
fn a_stable_result_may_have_one_relapse_before_it() {
    assert_eq!(wait_for_two_in_a_row("-+-++"), 4);
}

#[test]
#[should_panic(expected = "holds only sometimes")]
fn a_flapping_result_fails() {
    wait_for_two_in_a_row("+-+-++");
}

/// Returns the index of the verdict that was accepted.
fn wait_for_two_in_a_row(verdicts: &str) -> usize {
    let mut verdicts = verdicts.chars().enumerate();
    test_harness::wait_until_stable("verdicts", Duration::from_secs(60), 2, || {
        let (index, verdict) = verdicts.next().expect("enough verdicts");
        (verdict == '+').then_some(index).ok_or(String::new())
    })
}

fn run_samples(args: &[&str], variables: &[&str]) -> Result<String, String> {
    let variables = variables.iter().map(|variable| (variable, "1"));
    run(example("samples").args(args).envs(variables))
}

/// Runs with second tries, which are listed in the file `list` of the folder.
fn run_unstable(folder: &Path, args: &[&str]) -> Result<String, String> {
    run(example("unstable")
        .args(args)
        .env("TRIES", folder)
        .env("TEST_SECOND_TRIES", folder.join("list")))
}

/// Keeps the settings of the run that this test is part of away from the example.
fn example(name: &str) -> Command {
    let mut command = Command::new(test_harness::example("test-harness", name));
    for variable in ["CI", "NEXTEST", "TEST_SECOND_TRIES", "TEST_TIMES"] {
        command.env_remove(variable);
    }
    command.env("CARGO_PKG_NAME", "package");
    command
}

/// Returns the output, as an error if the exit code is not 0.
fn run(command: &mut Command) -> Result<String, String> {
    let output = command.output().expect("start the program");

    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        Ok(text)
    } else {
        Err(text)
    }
}
