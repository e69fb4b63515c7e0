//! Tests that fail on purpose, a given number of times. `tests/outcomes.rs` checks which of them are repeated.
//!
//! `TRIES` names a folder in which they count their tries.

#[macro_use]
extern crate test_harness;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;
use std::{env, fs, thread};

use test_harness::{Test, inventory, main};

#[test(programs("sh"))]
fn scenario_a() {
    fail_until_try(2, "a");
}

#[test(programs("sh"))]
fn scenario_b() {
    fail_until_try(2, "b");
}

#[test(programs("sh"))]
fn scenario_c() {
    fail_until_try(2, "c");
}

/// Like a test that leaves the namespaces to another program.
#[test]
fn scenario_d() {
    test_harness::require_kernel();
    fail_until_try(2, "d");
}

#[test(programs("sh"))]
fn broken() {
    fail_until_try(3, "broken");
}

#[test]
fn simulation() {
    fail_until_try(2, "simulation");
}

// As if it were in the sources of a library.
inventory::submit! {
    Test::new("unstable::unit", "library/src/lib.rs", || {
        fail_until_try(2, "unit");
        ExitCode::SUCCESS
    })
    .programs(&["sh"])
}

/// Fails for as long as `neighbour_that_disturbs` runs.
#[test(programs("sh"))]
fn neighbour_that_suffers() {
    let folder = env::var_os("TRIES").expect("TRIES is set");
    let marker = Path::new(&folder).join("disturbance");
    if count_try("suffers") == 1 {
        test_harness::wait_until("it is disturbed", Duration::from_secs(30), || {
            marker.exists()
        });
        panic!("disturbed");
    }
    assert!(!marker.exists(), "still disturbed");
}

#[test]
fn neighbour_that_disturbs() {
    let folder = env::var_os("TRIES").expect("TRIES is set");
    let marker = Path::new(&folder).join("disturbance");
    fs::write(&marker, "").expect("the folder is writable");

    // Go on for a while after the other one has failed, in case it is repeated too early.
    let list = Path::new(&folder).join("list");
    test_harness::wait_until("it has failed", Duration::from_secs(30), || list.exists());
    thread::sleep(Duration::from_millis(500));
    fs::remove_file(marker).expect("the marker exists");
}

fn fail_until_try(passing: usize, name: &str) {
    let tries = count_try(name);
    eprintln!("output of try {tries}");
    assert!(tries >= passing, "{name} fails on try {tries}");
}

fn count_try(name: &str) -> usize {
    let folder = env::var_os("TRIES").expect("TRIES is set");
    let path = Path::new(&folder).join(name);
    let marks = fs::read_to_string(&path).unwrap_or_default() + "x";
    fs::write(path, &marks).expect("the folder is writable");
    marks.len()
}
