//! Reads the files of `/proc/net` for the network namespace of the calling thread.

use std::{fs, io};

/// The content of a file such as `snmp`.
///
/// # Errors
/// The kernel lacks the file, or `/proc` is not mounted.
pub fn read(name: &str) -> io::Result<String> {
    // `/proc/net` shows the namespace of the process's first thread.
    fs::read_to_string(format!("/proc/thread-self/net/{name}"))
}

/// A counter in the statistics of a table such as `nf_conntrack`, for all CPUs together. `None` if
/// the kernel lacks it. Those of the neighbour tables exist only in the host's first namespace.
#[must_use]
pub fn table_counter(table: &str, column: &str) -> Option<u64> {
    let text = read(&format!("stat/{table}")).ok()?;
    column_sum(&text, column)
}

/// The first line has the names of the columns, and each further one the counters of a CPU.
fn column_sum(text: &str, column: &str) -> Option<u64> {
    let mut lines = text.lines().map(str::split_ascii_whitespace);
    let index = lines.next()?.position(|name| name == column)?;

    let values = lines.map(|mut line| u64::from_str_radix(line.nth(index)?, 16).ok());
    values.sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counters_of_all_cpus_are_added() {
        let text =
            "entries  drop early_drop\n00000009  00000001 0000000a\n00000009  00000000 00000010\n";
        assert_eq!(column_sum(text, "early_drop"), Some(26));
        assert_eq!(column_sum(text, "table_fulls"), None);
    }
}
