#![no_main]
use libfuzzer_sys::fuzz_target;

#[path = "../../tests/integration/fuzz/steps.rs"]
mod steps;

fuzz_target!(|bytes: &[u8]| {
    steps::run(bytes);
});
