//! The version of the running kernel, for the few differences that cannot be probed for.

use std::fs;

/// Returns `false` if the version cannot be read.
pub(crate) fn is_at_least(major: u32, minor: u32) -> bool {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let numbers = release
        .split(['.', '-'])
        .map_while(|part| part.trim().parse::<u32>().ok());
    numbers.ge([major, minor])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_major_version_counts_before_the_minor_one() {
        assert!(is_at_least(2, 999));
        assert!(!is_at_least(999, 0));
    }
}
