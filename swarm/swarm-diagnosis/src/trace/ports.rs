//! The source ports of a trace. Firewalls select packets by port, so they have to be those of a
//! real client: evenly spaced over the source's whole range of ephemeral ports.

use std::{
    num::NonZeroU16,
    ops::RangeInclusive,
    sync::atomic::{AtomicU16, Ordering},
};

use serde::{Deserialize, Serialize};

/// Every `step`th port of a range.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct ClientPorts {
    pub(crate) range: RangeInclusive<u16>,
    pub(crate) step: NonZeroU16,
}

impl ClientPorts {
    /// Rotates the offset, so that concurrent traces do not count each other's packets and a new
    /// trace does not inherit the conntrack entries of the previous one.
    pub(crate) fn allocate(ephemeral: Option<RangeInclusive<u16>>) -> Self {
        static TURN: AtomicU16 = AtomicU16::new(0);
        let turn = TURN.fetch_add(1, Ordering::Relaxed);

        let (first, last) = ephemeral.unwrap_or(LINUX_DEFAULT).into_inner();

        // An odd step yields both even and odd ports.
        let step = (last.saturating_sub(first) / 256 + 1) | 1;
        Self {
            range: first + turn % step..=last,
            step: NonZeroU16::new(step).expect("the step is odd"),
        }
    }

    pub(crate) fn contains(&self, port: u16) -> bool {
        self.range.contains(&port) && (port - self.range.start()) % self.step == 0
    }

    /// Jumps by the golden ratio of 256, so that even the first few ports cover the range.
    pub(crate) fn scattered(&self) -> impl Iterator<Item = u16> {
        (0..=u8::MAX).filter_map(|turn| {
            let mut ports = self.range.clone().step_by(self.step.get().into());
            ports.nth(turn.wrapping_mul(159).into())
        })
    }
}

/// Assumed if a node cannot read its range of ephemeral ports.
const LINUX_DEFAULT: RangeInclusive<u16> = 32_768..=60_999;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_ports_are_distinct_and_within_any_range() {
        for range in [32_768..=60_999, 0..=65_535, 65_535..=65_535, 5000..=5300] {
            let ports = ClientPorts::allocate(Some(range.clone()));
            let used: BTreeSet<_> = ports.scattered().collect();

            assert_eq!(used.len(), ports.scattered().count());
            assert!(used.len() >= range.len().min(85));
            assert!(range.filter(|port| ports.contains(*port)).eq(used));
        }
    }
}
