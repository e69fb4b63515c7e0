//! Resources that processes and the network use, from `/proc`.

use std::fs::{read_dir, read_to_string};

/// Totals since the start of the processes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    /// Processor time of all agents, in seconds.
    pub(crate) processor: f64,
    /// Bytes received on the loopback interface, with the headers of IP, UDP and TCP.
    pub(crate) bytes: f64,
    pub(crate) packets: f64,
}

/// Memory of a process, in MiB.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Memory {
    /// Resident pages.
    pub(crate) rss: f64,
    /// As `rss`, but shared pages are divided by the number of processes.
    pub(crate) pss: f64,
}

impl Usage {
    pub(crate) fn of(processes: impl Iterator<Item = u32>) -> Self {
        let processor = processes.filter_map(processor_time).sum::<f64>();
        let (bytes, packets) = received_on_loopback().unwrap_or_default();
        Self {
            processor,
            bytes,
            packets,
        }
    }

    pub(crate) fn since(self, earlier: Self) -> Self {
        Self {
            processor: self.processor - earlier.processor,
            bytes: self.bytes - earlier.bytes,
            packets: self.packets - earlier.packets,
        }
    }
}

impl Memory {
    pub(crate) fn of(process: u32) -> Option<Self> {
        let text = read_to_string(format!("/proc/{process}/smaps_rollup")).ok()?;
        Some(Self {
            rss: field_in_mib(&text, "Rss:")?,
            pss: field_in_mib(&text, "Pss:")?,
        })
    }
}

/// The load average of the last minute.
pub(crate) fn load() -> Option<f64> {
    read_to_string("/proc/loadavg")
        .ok()?
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}

/// The value of a line such as `Rss: 4096 kB`.
fn field_in_mib(text: &str, name: &str) -> Option<f64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    let kib: f64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kib / 1024.0)
}

/// Seconds in user mode and in the kernel. `schedstat` of the threads is more precise than `stat`,
/// which counts 10 ms steps.
fn processor_time(process: u32) -> Option<f64> {
    let threads = read_dir(format!("/proc/{process}/task")).ok()?;
    let times = threads.flatten().map(|thread| {
        let text = read_to_string(thread.path().join("schedstat")).ok()?;
        text.split_whitespace().next()?.parse::<f64>().ok()
    });
    times
        .sum::<Option<f64>>()
        .map(|nanoseconds| nanoseconds / 1e9)
        .or_else(|| time_from_stat(process))
}

fn time_from_stat(process: u32) -> Option<f64> {
    let text = read_to_string(format!("/proc/{process}/stat")).ok()?;

    // The name of the program is in parentheses and may contain spaces.
    let (_, rest) = text.rsplit_once(") ")?;
    let mut fields = rest.split_whitespace().skip(11);
    let user: f64 = fields.next()?.parse().ok()?;
    let system: f64 = fields.next()?.parse().ok()?;
    Some((user + system) / TICKS_PER_SECOND)
}

/// Bytes and packets.
fn received_on_loopback() -> Option<(f64, f64)> {
    let text = read_to_string("/proc/net/dev").ok()?;
    let line = text
        .lines()
        .find_map(|line| line.trim_start().strip_prefix("lo:"))?;

    let mut fields = line.split_whitespace();
    let bytes = fields.next()?.parse().ok()?;
    let packets = fields.next()?.parse().ok()?;
    Some((bytes, packets))
}

/// `USER_HZ`, the same on all current architectures.
const TICKS_PER_SECOND: f64 = 100.0;
