//! Records how long a test took, in the file that `TEST_TIMES` names.
#![expect(clippy::disallowed_methods, reason = "measures real time")]

use std::env;
use std::fs::File;
use std::io::Write;
use std::time::Instant;

use crate::registry::Test;

pub(crate) struct Stopwatch {
    file: File,
    started: Instant,
}

impl Stopwatch {
    /// Returns `None` unless times are wanted.
    pub(crate) fn start() -> Option<Self> {
        let path = env::var_os("TEST_TIMES")?;
        let file = File::options().create(true).append(true).open(path);
        Some(Self {
            file: file.expect("TEST_TIMES names a writable file"),
            started: Instant::now(),
        })
    }

    pub(crate) fn record(mut self, test: &Test) {
        let wall = self.started.elapsed().as_secs_f64();
        let cpu = cpu_seconds();
        let tier = if test.is_slow { "slow" } else { "fast" };
        let package = env::var("CARGO_PKG_NAME").unwrap_or_default();

        // A single write, because other tests append at the same time.
        let line = format!("{wall:.1}\t{cpu:.1}\t{tier}\t{package}\t{}\n", test.name());
        self.file
            .write_all(line.as_bytes())
            .expect("write the times");
    }
}

/// The CPU time of this process and of the descendants that were waited for.
#[cfg(target_os = "linux")]
fn cpu_seconds() -> f64 {
    use nix::sys::resource::{UsageWho, getrusage};
    use nix::sys::time::TimeValLike;

    let mut milliseconds = 0;
    for who in [UsageWho::RUSAGE_SELF, UsageWho::RUSAGE_CHILDREN] {
        let usage = getrusage(who).expect("the argument is valid");
        milliseconds += (usage.user_time() + usage.system_time()).num_milliseconds();
    }
    milliseconds as f64 / 1000.0
}

#[cfg(not(target_os = "linux"))]
fn cpu_seconds() -> f64 {
    f64::NAN
}
