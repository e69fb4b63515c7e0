//! The reasons for a loss that a trace can back with evidence. Any other loss has an unknown cause.

use std::net::IpAddr;

use overlay_linux::{shell, shell::CommandLine};
use serde::{Deserialize, Serialize};

use super::Remedy;

/// Why packets are lost. Each variant carries its evidence, and is only looked for at the hop where
/// the packets were seen to disappear.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LossCause {
    /// A rule matches the packet and drops it. `command` would accept it.
    FirewallRule {
        packets: String,
        rule: String,
        command: String,
    },
    /// The host drops all forwarded packets.
    NoForwarding { problem: String, remedy: String },
    /// A route lookup for the packet failed.
    NoRoute { to: IpAddr },
    /// A route lookup for the packet failed the reverse path check.
    ReversePathFilter { from: IpAddr, device: String },
    /// Another machine replied to an ARP probe or a neighbour solicitation.
    DuplicateAddress { addr: IpAddr, mac: String },
    /// A capture or the kernel found this many corrupt packets.
    Corruption { packets: u64 },
    /// `ListenOverflows` rose by at least the number of lost packets.
    FullAcceptQueue { overflows: u64 },
}

impl LossCause {
    /// The value of [`Step::cause`](super::Step::cause).
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::FirewallRule { .. } => "firewall_rule",
            Self::NoForwarding { .. } => "no_forwarding",
            Self::NoRoute { .. } => "no_route",
            Self::ReversePathFilter { .. } => "reverse_path_filter",
            Self::DuplicateAddress { .. } => "duplicate_address",
            Self::Corruption { .. } => "corruption",
            Self::FullAcceptQueue { .. } => "full_accept_queue",
        }
    }

    /// States the evidence and what to do. `place` is the node or workload where it was found, and
    /// `enter` is the prefix that runs a command there.
    pub(super) fn remedy(&self, place: &str, enter: &CommandLine) -> Remedy {
        match self {
            Self::FirewallRule {
                packets,
                rule,
                command,
            } => Remedy {
                advice: format!(
                    "{place} drops packets {packets} by {rule}. Accept them in that firewall's saved \
                         configuration. Until then, run on {place}"
                ),
                // The host on which it is to run has built and quoted it.
                command: Some(command.clone()),
            },
            Self::NoForwarding { problem, remedy } => {
                Remedy::advice(format!("On {place}, {problem}. {remedy}"))
            }

            Self::NoRoute { to } => Remedy::command(
                format!("{place} has no route to {to}. Check its routing tables and rules"),
                shell!("{enter}ip route show table all && {enter}ip rule", enter),
            ),
            Self::ReversePathFilter { from, device } => Remedy::command(
                format!(
                    "{place} drops packets from {from} that arrive on {device}, because its route back \
                         does not use that interface (rp_filter). Correct the route, or run on {place}"
                ),
                shell!("sysctl -w net/ipv4/conf/{device}/rp_filter=2", device),
            ),
            Self::DuplicateAddress { addr, mac } => Remedy::advice(format!(
                "Another machine ({mac}) answers {} for {addr}, the address of {place}. Give one of \
                 them a different address",
                if addr.is_ipv4() { "ARP" } else { "NDP" }
            )),

            Self::Corruption { packets } => Remedy::advice(format!(
                "{place} saw {packets} packets with a bad checksum or altered contents. If they were \
                 intact when they left another node, check the link and try turning off checksum \
                 offloading there: \"ethtool -K INTERFACE tx-checksum-ip-generic off\""
            )),
            Self::FullAcceptQueue { overflows } => Remedy::advice(format!(
                "The accept queue of {place} is full: ListenOverflows rose by {overflows}. Find out why \
                 the application does not accept connections fast enough, or raise its listen backlog"
            )),
        }
    }
}
