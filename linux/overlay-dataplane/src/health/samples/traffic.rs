//! Compares the real traffic that this host has sent to a peer with what the peer has received.
//!
//! The two hosts cannot read their counters at the same instant. The peer reads its counter during a
//! survey, so only what was sent *between* two surveys is expected to be in the peer's increase:
//!
//! ```text
//!   this host   survey ├──────── sent ────────┤ survey
//!   the peer        ├────────── received ──────────┤
//! ```
//!
//! Bytes are compared rather than packets, because segmentation and GRO change the number of packets.

use std::time::{Duration, Instant};

use overlay_linux::nft::Counter;

/// The comparison for one peer. Start a new one after anything that explains a loss, such as an outage.
#[derive(Debug, Default)]
pub(super) struct TrafficCheck {
    /// The counters of both hosts at the start of the current interval.
    start: Option<(Counter, u64)>,
    streak: Option<Streak>,
    last: Option<Reading>,
    /// How many more readings have to add up before missing bytes are forgotten.
    doubts: u8,
}

/// The counters around one survey.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub(super) sent_before: Counter,
    pub(super) received: u64,
    pub(super) sent_after: Counter,
}

/// Consecutive intervals that lost traffic.
#[derive(Clone, Copy, Debug)]
struct Streak {
    intervals: u8,
    first: Instant,
    last: Instant,
    /// The loss in the last interval.
    percent: u64,
}

impl TrafficCheck {
    pub(super) fn record(&mut self, now: Instant, reading: Reading) {
        // A fault may hit one connection among many, so every missing byte is a reason to send samples.
        self.doubts = self.doubts.saturating_sub(1);
        if let Some(last) = self.last.replace(reading) {
            let sent = reading
                .sent_before
                .bytes
                .saturating_sub(last.sent_after.bytes);
            if sent > reading.received.saturating_sub(last.received) {
                self.doubts = MIN_INTERVALS;
            }
        }

        // A finding must not outlive its evidence just because nobody uses the tunnel any more.
        self.streak
            .take_if(|streak| now > streak.last + STREAK_LIFETIME);

        let end = (reading.sent_after, reading.received);
        let (sent_at_start, received_at_start) = *self.start.get_or_insert(end);

        // A counter decreases only if its nftables set was recreated, so start a new interval.
        if reading.sent_after.bytes < sent_at_start.bytes || reading.received < received_at_start {
            self.start = Some(end);
            return;
        }

        // On a quiet tunnel, extend the interval until it has enough packets. Otherwise a single lost packet would be a
        // large percentage.
        if reading.sent_before.packets < sent_at_start.packets + MIN_PACKETS {
            return;
        }
        self.start = Some(end);

        let sent = reading
            .sent_before
            .bytes
            .saturating_sub(sent_at_start.bytes);
        let lost = sent.saturating_sub(reading.received - received_at_start);
        let percent = lost.saturating_mul(100) / sent.max(1);
        if percent < MIN_PERCENT {
            self.streak = None;
            return;
        }

        self.streak = Some(Streak {
            intervals: self
                .streak
                .map_or(1, |streak| streak.intervals.saturating_add(1)),
            first: self.streak.map_or(now, |streak| streak.first),
            last: now,
            percent,
        });
    }

    /// Whether traffic was lost lately, so that the peer should be surveyed again soon.
    pub(super) const fn is_suspect(&self) -> bool {
        self.streak.is_some() || self.doubts > 0
    }

    /// The percentage of bytes lost, once the loss has lasted long enough to report.
    pub(super) fn lost_percent(&self) -> Option<u64> {
        let streak = self.streak?;
        let has_lasted =
            streak.intervals >= MIN_INTERVALS && streak.last >= streak.first + MIN_DURATION;
        has_lasted.then_some(streak.percent)
    }
}

const MIN_PACKETS: u64 = 4;
/// Well above what TCP loses to congestion, and above the inner headers that GRO removes.
const MIN_PERCENT: u64 = 25;
const MIN_INTERVALS: u8 = 3;
/// Outlasts the moments in which two hosts disagree on whether they share a network.
const MIN_DURATION: Duration = Duration::from_secs(8);
const STREAK_LIFETIME: Duration = Duration::from_secs(30);
