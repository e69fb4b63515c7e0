//! The events of a run, as text and as a digest.

use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

/// The events of a run. They are identical for the same seed.
#[derive(Clone, Debug, Default)]
pub struct Trace {
    text: String,
    digest: u64,
    events: u64,
}

impl Trace {
    /// One line per important event, and per delivery if [`crate::Config::trace_deliveries`] is
    /// set.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// A digest of all deliveries, with or without lines.
    pub const fn digest(&self) -> u64 {
        self.digest
    }

    /// The number of delivered messages.
    pub const fn deliveries(&self) -> u64 {
        self.events
    }

    pub(crate) fn line(&mut self, at: Duration, line: &str) {
        let _ = writeln!(self.text, "{:9.4} {}", at.as_secs_f64(), line.trim_end()); // writing to a string cannot fail
    }

    /// Adds a delivery to the digest, and returns the digest.
    pub(crate) fn delivery(&mut self, at: Duration, what: impl Hash, payload: &[u8]) -> u64 {
        let mut hasher = DefaultHasher::new();
        hasher.write_u64(self.digest);
        hasher.write_u128(at.as_nanos());
        what.hash(&mut hasher);
        hasher.write(payload);
        self.digest = hasher.finish();
        self.events += 1;
        self.digest
    }
}
