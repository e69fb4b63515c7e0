//! Reads the files of `/proc/net` for the network namespace of the calling thread.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read},
};

/// The kernel's counters of dropped packets in one network namespace, by name.
///
/// They cover the traffic of all programs, so take one snapshot before a probe and one after it, and
/// look at the [difference](Self::since). IPv6 counters are added to their IPv4 counterparts.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct DropCounters(pub BTreeMap<String, u64>);

impl DropCounters {
    /// Reads the counters of the calling thread's namespace, omitting any that the kernel lacks.
    #[must_use]
    pub fn read() -> Self {
        let snmp = read("snmp").unwrap_or_default();
        let netstat = read("netstat").unwrap_or_default();
        let snmp6 = read("snmp6").unwrap_or_default();

        // `snmp` and `netstat` have the same format, so they are parsed as one text.
        let mut counters = Self::parse(&(snmp + netstat.as_str()), &snmp6);
        if let Some(count) = table_counter("nf_conntrack", "drop") {
            counters.0.insert("ConntrackDrops".to_owned(), count);
        }
        counters
    }

    /// The counters that have grown since an earlier snapshot, each with its increase.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let mut grown = self.clone();
        grown.0.retain(|name, count| {
            *count = count.saturating_sub(earlier.count(name));
            *count > 0
        });
        grown
    }

    /// The value of a counter such as `UdpInCsumErrors`, or 0 if it is missing.
    #[must_use]
    pub fn count(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }

    fn parse(grouped: &str, snmp6: &str) -> Self {
        let mut counters = Self::default();
        for (name, group, column) in DROP_COUNTERS {
            let Some(ipv4) = snmp_counter(grouped, group, column) else {
                continue;
            };

            // In `snmp6`, each line has a name and a value.
            let name6 = format!("{}6{column}", group.trim_end_matches("Ext"));
            let ipv6 = snmp6
                .split_ascii_whitespace()
                .skip_while(|word| *word != name6)
                .nth(1)
                .and_then(|value| value.parse::<u64>().ok());
            counters.0.insert(name.to_owned(), ipv4 + ipv6.unwrap_or(0));
        }
        counters
    }
}

/// Finds a counter in the text of `snmp` or `netstat`, where each group (such as `Tcp`) has one line
/// of names and one of values.
#[must_use]
pub fn snmp_counter(text: &str, group: &str, column: &str) -> Option<u64> {
    let mut lines = text
        .lines()
        .filter_map(|line| line.strip_prefix(group)?.strip_prefix(": "));
    let index = lines.next()?.split(' ').position(|name| name == column)?;
    lines.next()?.split(' ').nth(index)?.parse().ok()
}

/// The content of a file such as `snmp`.
///
/// # Errors
/// The kernel lacks the file, `/proc` is not mounted, or the file exceeds 256 KiB. A workload can make `dev`
/// that long with 2,000 links.
pub fn read(name: &str) -> io::Result<String> {
    let text = io::read_to_string(open(name)?.take(MAX_LEN))?;
    if text.len() as u64 == MAX_LEN {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok(text)
}

/// Opens a file that may be too long to [`read`] at once.
pub(crate) fn open(name: &str) -> io::Result<File> {
    // `/proc/net` would show the main thread's namespace.
    File::open(format!("/proc/thread-self/net/{name}"))
}

/// Sums a counter from `/proc/net/stat/TABLE`, such as `nf_conntrack`, over all CPUs. Returns
/// `None` if it is unavailable. The neighbour tables' counters exist only in the initial namespace.
#[must_use]
pub fn table_counter(table: &str, column: &str) -> Option<u64> {
    let text = read(&format!("stat/{table}")).ok()?;
    column_sum(&text, column)
}

/// The first line holds the column names, followed by one line of hexadecimal counters per CPU.
fn column_sum(text: &str, column: &str) -> Option<u64> {
    let mut lines = text.lines().map(str::split_ascii_whitespace);
    let index = lines.next()?.position(|name| name == column)?;

    let values = lines.map(|mut line| u64::from_str_radix(line.nth(index)?, 16).ok());
    values.sum()
}

const MAX_LEN: u64 = 256 << 10;
/// The name of each drop counter, with its group and column in the kernel's files.
const DROP_COUNTERS: [(&str, &str, &str); 13] = [
    ("IpInHdrErrors", "Ip", "InHdrErrors"),
    ("IpInAddrErrors", "Ip", "InAddrErrors"),
    ("IpOutNoRoutes", "Ip", "OutNoRoutes"),
    ("IpFragFails", "Ip", "FragFails"),
    ("IpReasmFails", "Ip", "ReasmFails"),
    ("IpInNoRoutes", "IpExt", "InNoRoutes"),
    ("UdpInCsumErrors", "Udp", "InCsumErrors"),
    ("UdpRcvbufErrors", "Udp", "RcvbufErrors"),
    ("UdpNoPorts", "Udp", "NoPorts"),
    ("TcpInCsumErrors", "Tcp", "InCsumErrors"),
    ("IPReversePathFilter", "TcpExt", "IPReversePathFilter"),
    ("ListenOverflows", "TcpExt", "ListenOverflows"),
    ("ListenDrops", "TcpExt", "ListenDrops"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_found_in_each_format_of_the_kernel() {
        let snmp = "IpExt: InNoRoutes\nIpExt: 9\nIp: Forwarding FragFails\nIp: 1 7\n";
        assert_eq!(snmp_counter(snmp, "Ip", "InNoRoutes"), None);

        let before = DropCounters::parse(snmp, "");
        let after = DropCounters::parse(snmp, "Ip6FragOKs   \t3\nIp6FragFails   \t4\n");
        assert_eq!(
            (after.count("IpFragFails"), after.count("IpInNoRoutes")),
            (11, 9)
        );
        assert_eq!(
            after.since(&before).0,
            BTreeMap::from([("IpFragFails".to_owned(), 4)])
        );
    }

    #[test]
    fn the_counters_of_all_cpus_are_added() {
        let text =
            "entries  drop early_drop\n00000009  00000001 0000000a\n00000009  00000000 00000010\n";
        assert_eq!(column_sum(text, "early_drop"), Some(26));
        assert_eq!(column_sum(text, "table_fulls"), None);
    }
}
