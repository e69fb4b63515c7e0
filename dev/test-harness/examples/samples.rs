//! One test of each kind. Some fail on purpose: `tests/outcomes.rs` checks how they are reported.

#[macro_use]
extern crate test_harness;

use std::process::ExitCode;

fn main() -> ExitCode {
    test_harness::forbid_background_panics();
    test_harness::main()
}

#[test]
fn passes() {
    eprintln!("seed: {:?}", std::env::var("PROPTEST_RNG_SEED"));
}

#[test(alone)]
fn passes_alone() {}

#[test]
fn panics() {
    panic!("the message of the panic");
}

#[test]
fn ignores_a_background_panic() {
    let _ = std::thread::spawn(|| panic!("nobody looks")).join();
}

#[test]
fn returns_an_error() -> Result<(), &'static str> {
    Err("the error")
}

#[test]
fn exits_early() {
    std::process::exit(0);
}

#[test(programs("sh", "no-such-program"))]
fn lacks_a_program() {}

#[test]
#[ignore = "takes an hour"]
fn is_long() {
    if std::env::var_os("REALLY").is_some() {
        std::thread::sleep(std::time::Duration::from_secs(3600));
    }
}

#[test(slow)]
fn second_tier() {}

#[test(slow, alone)]
fn second_tier_alone() {}

#[test(variant)]
fn once_more() {}

mod module {
    #[test]
    fn lacks_a_feature() {
        let thread = std::thread::spawn(|| test_harness::cannot_run("needs a quantum link"));
        let _ = thread.join();
    }
}
