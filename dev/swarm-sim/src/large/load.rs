//! The model of costs.

use std::time::Duration;

/// What a node has done for its sessions and the cluster state.
///
/// The counts follow from the scenario. The time is measured, and so depends on the computer.
#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    /// Messages of sessions, sent and received.
    pub messages: u64,
    /// The bytes of the assignments among them.
    pub bytes: u64,
    /// Entries that were appended to the log.
    pub entries: u64,
    /// Time in the real state machines, including the encoding or decoding of assignments.
    pub computing: Duration,
}

impl Load {
    /// The CPU time that a daemon would need: the computing, and the I/O that is not simulated.
    pub fn cpu(&self) -> Duration {
        self.computing
            + PER_MESSAGE.mul_f64(self.messages as f64)
            + PER_BYTE.mul_f64(self.bytes as f64)
            + PER_ENTRY.mul_f64(self.entries as f64)
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "nothing in the simulation depends on this time"
    )]
    pub(super) fn compute<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let start = std::time::Instant::now();
        let result = work();
        self.computing += start.elapsed();
        result
    }
}

// These are fitted to the real daemons of `swarm-bench nodes`.

/// A wake-up, TLS and a system call.
const PER_MESSAGE: Duration = Duration::from_micros(80);
/// TLS and TCP.
const PER_BYTE: Duration = Duration::from_nanos(2);
/// Raft and the database, with entries written in batches.
const PER_ENTRY: Duration = Duration::from_micros(40);
