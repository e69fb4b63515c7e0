//! What is known about a failed test.

use crate::registry::Test;

pub(crate) struct Failure {
    /// A few lines that say why: usually the panic message.
    pub(crate) reason: String,
    /// All that the test has printed.
    pub(crate) output: String,
    /// Whether the test runs in real time on the kernel's network or with other programs, and is not a unit test.
    pub(crate) is_scenario: bool,
}

/// Formats an entry in a list of tests: the name, and below it the indented reason. `.ci/failures.awk` reads this.
pub(crate) fn list_entry(label: &str, test: &Test, reason: &str) -> String {
    let mut entry = format!("{label}: {}\n", test.full_name());
    for line in reason.lines() {
        entry += &format!("    {line}\n");
    }
    entry
}
