//! The result of a survey: how many samples were lost, and what they have in common.

use std::fmt;

use overlay_linux::shell;

use super::packet::{FLOWS, FULL_SIZE, PER_FLOW, TCP, Template, indexes};
use crate::Vni;

/// A loss that several surveys in a row have seen.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Loss {
    Samples {
        vni: Vni,
        lost: LostSamples,
    },
    /// The samples arrive, but this share of the bytes of real traffic does not.
    Traffic {
        percent: u64,
    },
}

/// The samples of one survey that did not arrive intact. It displays as a plain observation.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct LostSamples {
    sent: u32,
    pub(super) count: u32,
    pub(super) pattern: Pattern,
    /// The outer source port of one of them, for looking up its route.
    pub(crate) source_port: u16,
    /// How many datagrams the receiving host discarded for a bad UDP checksum in the meantime.
    checksum_errors: u32,
}

/// What the lost samples have in common. This is an observation, not a cause.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Pattern {
    All,
    /// Some flows lost every sample, and the others none.
    Flows,
    FullSize,
    Tcp,
    Udp,
    Scattered,
}

impl LostSamples {
    /// Returns `None` if every sample arrived.
    pub(super) fn find(
        template: &Template,
        sent: u128,
        arrived: u128,
        checksum_errors: u32,
    ) -> Option<Self> {
        let lost = sent & !arrived;
        let first = indexes(lost).next()?;
        Some(Self {
            sent: sent.count_ones(),
            count: lost.count_ones(),
            pattern: Pattern::of(sent, lost),
            source_port: template.source_port(first / PER_FLOW),
            checksum_errors,
        })
    }

    /// Whether the receiver's checksum errors account for the loss. That counter covers the whole
    /// host, so a few stray errors are not accepted as evidence.
    pub(crate) const fn have_bad_checksums(&self) -> bool {
        self.count >= MIN_FOR_PATTERN && self.checksum_errors >= self.count
    }

    pub(crate) fn what_to_check(&self, interface: &str) -> String {
        match self.pattern {
            Pattern::All | Pattern::Tcp | Pattern::Udp => {
                "Check for a virtual switch or firewall that inspects VXLAN, such as VMware NSX; a \
                 different data path port avoids that inspection".to_owned()
            }
            Pattern::Flows => {
                "Check each link of any bond or ECMP group between the hosts, and any rules that match \
                 source ports".to_owned()
            }
            Pattern::FullSize => {
                "Check for a device between the hosts that drops or corrupts large VXLAN packets".to_owned()
            }
            Pattern::Scattered => format!(
                "Check for a congested or faulty link, or a rate limit; \"{}\" and \"{}\" show the \
                 sender's errors and drops",
                shell!("ip -s link show dev {interface}", interface),
                shell!("tc -s qdisc show dev {interface}", interface)
            ),
        }
    }
}

impl fmt::Display for LostSamples {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let detail = match self.pattern {
            Pattern::All => ", although other datagrams reach the same port",
            Pattern::Flows => ": some source ports lost every packet, the others none",
            Pattern::FullSize => ", all of them full-size",
            Pattern::Tcp => ", all of them with TCP inside",
            Pattern::Udp => ", all of them with UDP inside",
            Pattern::Scattered => "",
        };
        write!(
            f,
            "{} of {} test packets were lost{detail}",
            self.count, self.sent
        )
    }
}

impl Pattern {
    fn of(sent: u128, lost: u128) -> Self {
        if lost == sent {
            return Self::All;
        }

        // Each flow occupies four adjacent bits of a set.
        if (0..FLOWS)
            .map(|flow| 0b1111_u128 << (flow * PER_FLOW))
            .all(|flow| lost & flow == 0 || lost & flow == flow)
        {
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
