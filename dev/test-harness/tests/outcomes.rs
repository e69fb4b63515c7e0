//! How the tests of the example `samples` are reported.

use std::process::Command;
use std::time::Duration;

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
    let output = Command::new(test_harness::example("test-harness", "samples"))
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
        let output = Command::new(test_harness::example("test-harness", "samples"))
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
    Command::new(test_harness::example("test-harness", "samples"))
        .args(["--exact", "second_tier"])
        .env("TEST_TIMES", file.path())
        .env("CARGO_PKG_NAME", "package")
        .output()
        .unwrap();

    let line = std::fs::read_to_string(file).unwrap();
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

/// Returns the output, as an error if the exit code is not 0.
fn run_samples(args: &[&str], variables: &[&str]) -> Result<String, String> {
    let output = Command::new(test_harness::example("test-harness", "samples"))
        .args(args)
        .env_remove("CI")
        .env_remove("TEST_TIMES")
        .env_remove("NEXTEST")
        .envs(variables.iter().map(|variable| (variable, "1")))
        .output()
        .expect("start the example");

    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        Ok(text)
    } else {
        Err(text)
    }
}
