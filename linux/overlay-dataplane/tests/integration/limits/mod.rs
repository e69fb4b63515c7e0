//! What one workload can make its host hold or do. The reference lists the limits.

mod dns;
mod namespaces;
mod segments;

use std::fs;

/// The most memory that this process has had, in MB.
fn peak_memory() -> usize {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmHWM"));
    let kilobytes = line.unwrap().split_whitespace().nth(1).unwrap();
    kilobytes.parse::<usize>().unwrap() / 1024
}
