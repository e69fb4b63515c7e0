//! Runs the example.
#![allow(clippy::unwrap_used, reason = "tests")]

#[macro_use]
extern crate test_harness;

use std::collections::BTreeSet;
use std::process::Command;

use test_harness::main;

#[test]
fn both_live_servers_answer_before_and_after_the_founder_fails() {
    let output = Command::new(env!("CARGO_BIN_EXE_five-crates"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");

    let text = String::from_utf8(output.stdout).unwrap();
    let (before, after) = text.split_once("node 1 fails").unwrap();
    assert_eq!(servers(before), ["10.0.0.3", "10.0.0.4"].into());
    assert_eq!(servers(after), ["10.0.0.4", "10.0.0.6"].into());
}

fn servers(text: &str) -> BTreeSet<&str> {
    text.lines()
        .filter_map(|line| line.split("answered by ").nth(1))
        .collect()
}
