//! The result of a survey: how many samples were lost, and what they have in common.

use std::fmt;

use super::packet::{FLOWS, FULL_SIZE, PER_FLOW, TCP};
use crate::Vni;

/// What happened to the test packets that were sent through a tunnel in one direction, from
/// [`DataPlane::probe_tunnel`](crate::DataPlane::probe_tunnel). It displays as a plain observation.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct TunnelProbe {
    /// The number of packets sent.
    pub sent: u32,
    /// The number of packets that did not arrive intact.
    pub lost: u32,
    /// What the lost packets have in common, or `None` if none was lost.
    pub pattern: Option<LossPattern>,
    /// How many datagrams the receiving host discarded for a bad UDP checksum in the meantime.
    pub checksum_errors: u32,
}

/// What the lost packets of a [`TunnelProbe`] have in common. This is an observation, not a cause.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum LossPattern {
    /// Every packet was lost, although other datagrams reach the same port.
    All,
    /// Some flows lost every packet, and the others none.
    Flows,
    /// Only full-size packets were lost.
    FullSize,
    /// Only packets with TCP inside were lost.
    Tcp,
    /// Only packets with UDP inside were lost.
    Udp,
    /// None of the above.
    Scattered,
}

/// A loss that several surveys in a row have seen.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Loss {
    pub(crate) vni: Vni,
    pub(crate) probe: TunnelProbe,
    /// The outer source port of one lost sample, for looking up its route.
    pub(crate) source_port: u16,
}

impl TunnelProbe {
    pub(super) fn new(sent: u128, lost: u128, checksum_errors: u32) -> Self {
        Self {
            sent: sent.count_ones(),
            lost: lost.count_ones(),
            pattern: (lost != 0).then(|| LossPattern::of(sent, lost)),
            checksum_errors,
        }
    }

    /// Whether the receiver's checksum errors account for the loss. That counter covers the whole
    /// host, so a few stray errors are not accepted as evidence.
    #[must_use]
    pub const fn has_bad_checksums(&self) -> bool {
        self.lost >= MIN_FOR_PATTERN && self.checksum_errors >= self.lost
    }

    /// What the operator should do or check, given the sender's network interface.
    #[must_use]
    pub fn advice(&self, interface: &str) -> String {
        if self.has_bad_checksums() {
            return format!(
                "Faulty checksum offload is the most common reason, so try \"ethtool -K {interface} \
                 tx-checksum-ip-generic off\" on the sender. If that does not help, check the devices \
                 between the hosts"
            );
        }
        format!("The cause is unknown. {}", self.what_to_check(interface))
    }

    pub(crate) fn what_to_check(&self, interface: &str) -> String {
        match self.pattern {
            Some(LossPattern::All | LossPattern::Tcp | LossPattern::Udp) => {
                "Check for a virtual switch or firewall that inspects VXLAN, such as VMware NSX; a \
                 different data path port avoids that inspection".to_owned()
            }
            Some(LossPattern::Flows) => {
                "Check each link of any bond or ECMP group between the hosts, and any rules that match \
                 source ports".to_owned()
            }
            Some(LossPattern::FullSize) => {
                "Check for a device between the hosts that drops or corrupts large VXLAN packets".to_owned()
            }
            Some(LossPattern::Scattered) | None => format!(
                "Check for a congested or faulty link, or a rate limit; \"ip -s link show dev {interface}\" \
                 and \"tc -s qdisc show dev {interface}\" show the sender's errors and drops"
            ),
        }
    }
}

impl fmt::Display for TunnelProbe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let detail = match self.pattern {
            None => return write!(f, "all {} test packets arrived", self.sent),
            Some(LossPattern::All) => ", although other datagrams reach the same port",
            Some(LossPattern::Flows) => ": some source ports lost every packet, the others none",
            Some(LossPattern::FullSize) => ", all of them full-size",
            Some(LossPattern::Tcp) => ", all of them with TCP inside",
            Some(LossPattern::Udp) => ", all of them with UDP inside",
            Some(LossPattern::Scattered) => "",
        };
        write!(
            f,
            "{} of {} test packets were lost{detail}",
            self.lost, self.sent
        )
    }
}

impl LossPattern {
    fn of(sent: u128, lost: u128) -> Self {
        if lost == sent {
            return Self::All;
        }

        let mut flows = (0..FLOWS).map(|flow| 0b1111_u128 << (flow * PER_FLOW));
        if flows.all(|flow| lost & flow == 0 || lost & flow == flow) {
            return Self::Flows;
        }

        for (kind, pattern) in [
            (FULL_SIZE, Self::FullSize),
            (TCP, Self::Tcp),
            (!TCP, Self::Udp),
        ] {
            if lost & !kind == 0 && lost.count_ones() >= MIN_FOR_PATTERN {
                return pattern;
            }
        }
        Self::Scattered
    }
}

/// Fewer lost samples could easily have something in common by chance.
const MIN_FOR_PATTERN: u32 = 10;
