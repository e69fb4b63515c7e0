//! The example `orchestrator` works.
#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    missing_docs,
    reason = "tests"
)]

use std::collections::BTreeSet;
use std::process::Command;

#[test]
fn the_tasks_of_the_example_answer_in_turn() {
    let test = std::env::current_exe().unwrap();
    let program = test
        .parent()
        .unwrap()
        .parent()
        .unwrap()
        .join("examples/orchestrator");
    if !program.exists() {
        println!("skipped: build the example first, with `cargo test -p overlay-lab`");
        return;
    }
    let output = Command::new("timeout")
        .arg("30")
        .arg(program)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let answers = String::from_utf8(output.stdout).unwrap();
    assert_eq!(answers.lines().count(), 6, "{answers}");
    assert_eq!(
        answers.lines().collect::<BTreeSet<_>>().len(),
        3,
        "{answers}"
    );
}
