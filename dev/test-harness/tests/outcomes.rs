//! How the tests of the example `samples` are reported.

use std::process::Command;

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
    assert!(output.contains("2 passed; 3 failed; 1 ignored"), "{output}");
    assert!(output.contains("the message of the panic"), "{output}");
}

#[test]
fn an_ignored_test_runs_only_on_request() {
    let output = run_samples(&["is_long"], &["CI"]).expect("success");
    assert!(output.contains("takes an hour"), "{output}");

    let output = run_samples(&["--ignored"], &[]).expect("success");
    assert!(output.contains("1 passed; 0 failed; 0 ignored"), "{output}");
}

/// Returns the output, as an error if the exit code is not 0.
fn run_samples(args: &[&str], variables: &[&str]) -> Result<String, String> {
    let output = Command::new(test_harness::example("test-harness", "samples"))
        .args(args)
        .env_remove("CI")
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
