//! The traffic of a network namespace, from counters that the kernel has anyway.

use overlay_linux::proc_net::{self, snmp_counter};

/// What a network namespace has sent and received, with IPv4 and IPv6.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Traffic {
    /// TCP connections that others have opened to it, also over loopback.
    pub accepted_connections: u64,
    /// TCP connections that it has tried to open, also over loopback.
    pub opened_connections: u64,
    /// Bytes of the frames that have arrived at its interfaces, without loopback.
    pub received_bytes: u64,
    /// Bytes of the frames that have left its interfaces, without loopback.
    pub sent_bytes: u64,
}

impl Traffic {
    /// Reads the counters of the calling thread's namespace, or returns `None` without `/proc`. An
    /// interface's counters are lost when it is removed.
    #[must_use]
    pub fn read() -> Option<Self> {
        Self::parse(&proc_net::read("dev").ok()?, &proc_net::read("snmp").ok()?)
    }

    /// Adds what each counter has gained between two readings. One that has decreased adds nothing.
    pub const fn add_increase(&mut self, from: &Self, to: &Self) {
        self.accepted_connections += to
            .accepted_connections
            .saturating_sub(from.accepted_connections);
        self.opened_connections += to
            .opened_connections
            .saturating_sub(from.opened_connections);
        self.received_bytes += to.received_bytes.saturating_sub(from.received_bytes);
        self.sent_bytes += to.sent_bytes.saturating_sub(from.sent_bytes);
    }

    fn parse(devices: &str, snmp: &str) -> Option<Self> {
        let mut traffic = Self {
            accepted_connections: snmp_counter(snmp, "Tcp", "PassiveOpens")?,
            opened_connections: snmp_counter(snmp, "Tcp", "ActiveOpens")?,
            ..Self::default()
        };

        // After its name, an interface has eight numbers for each direction. Bytes come first.
        for (name, numbers) in devices.lines().filter_map(|line| line.split_once(':')) {
            if name.trim() == "lo" {
                continue;
            }

            let mut bytes = numbers.split_whitespace().step_by(8);
            traffic.received_bytes += bytes.next()?.parse::<u64>().ok()?;
            traffic.sent_bytes += bytes.next()?.parse::<u64>().ok()?;
        }
        Some(traffic)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SNMP: &str = "Tcp: MaxConn ActiveOpens PassiveOpens\nTcp: -1 2 30\n";
    const DEVICES: &str = "\
Inter-|   Receive                                                |  Transmit
 face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls carrier compressed
    lo:    9000       9    0    0    0     0          0         0     9000       9    0    0    0     0       0          0
  eth0:     100       1    0    0    0     0          0         0      200       2    0    0    0     0       0          0
  eth1:      10       1    0    0    0     0          0         0       20       1    0    0    0     0       0          0
";

    #[test]
    fn bytes_of_all_interfaces_except_loopback_are_added() {
        let expected = Traffic {
            accepted_connections: 30,
            opened_connections: 2,
            received_bytes: 110,
            sent_bytes: 220,
        };
        assert_eq!(Traffic::parse(DEVICES, SNMP), Some(expected));
    }

    #[test]
    fn a_removed_interface_does_not_decrease_a_total() {
        let before = Traffic::parse(DEVICES, SNMP).unwrap();
        let after = Traffic::parse("", &SNMP.replace("30", "31")).unwrap();

        let mut total = before;
        total.add_increase(&before, &after);
        assert_eq!((total.accepted_connections, total.sent_bytes), (31, 220));
    }
}
