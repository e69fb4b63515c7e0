//! Adaptive busy polling.

use std::time::{Duration, Instant};

/// Decides whether to poll or sleep after handling a packet. Fruitless polling backs off
/// exponentially: the thread goes straight to sleep after each of the next 2, 4, … 64 batches.
///
/// Each direction has its own history, because a local process responds sooner than a remote node.
#[derive(Clone, Copy, Debug)]
pub(super) struct BusyPoll {
    duration: Duration,
    last_work: Instant,
    last_source: WorkSource,
    /// Whether the thread has polled since the last work.
    polled: bool,
    after_frames: History,
    after_messages: History,
}

/// Where work came from.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum WorkSource {
    /// Frames from local tasks.
    Frames,
    /// Messages from other nodes.
    Messages,
}

#[derive(Clone, Copy, Debug, Default)]
struct History {
    /// The number of consecutive polling periods that found nothing.
    misses: u32,
    /// How many more batches to handle before polling again.
    skipped: u32,
}

impl BusyPoll {
    pub(super) fn new(duration: Duration, now: Instant) -> Self {
        Self {
            duration,
            last_work: now,
            last_source: WorkSource::Frames,
            polled: false,
            after_frames: History::default(),
            after_messages: History::default(),
        }
    }

    /// Whether to poll again instead of sleeping.
    pub(super) fn should_poll(&mut self, now: Instant) -> bool {
        if self.history().skipped > 0 {
            return false;
        }

        if now.saturating_duration_since(self.last_work) < self.duration {
            self.polled = true;
            return true;
        }

        // The polling period expired without finding work, so back off.
        if self.polled {
            self.polled = false;
            let history = self.history();
            history.misses = (history.misses + 1).min(MAX_MISSES);
            history.skipped = 1 << history.misses;
        }
        false
    }

    /// Records that there was work, found by polling or after sleeping.
    pub(super) fn record_work(&mut self, now: Instant, source: WorkSource, by_polling: bool) {
        let history = self.history();
        if by_polling {
            history.misses = 0;
        } else {
            history.skipped = history.skipped.saturating_sub(1);
        }

        self.last_work = now;
        self.last_source = source;
        self.polled = false;
    }

    /// The history for the source of the most recent work.
    const fn history(&mut self) -> &mut History {
        match self.last_source {
            WorkSource::Frames => &mut self.after_frames,
            WorkSource::Messages => &mut self.after_messages,
        }
    }
}

/// Polling is skipped at most `1 << MAX_MISSES` times.
const MAX_MISSES: u32 = 6;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a start time")]
    fn polling_without_result_becomes_rare_until_it_succeeds() {
        let start = Instant::now();
        let duration = Duration::from_micros(30);
        let mut busy_poll = BusyPoll::new(duration, start);
        let mut polls = 0;
        for second in 1..=1000 {
            let now = start + Duration::from_secs(second);
            polls += u32::from(busy_poll.should_poll(now));
            busy_poll.should_poll(now + duration);
            busy_poll.record_work(now, WorkSource::Frames, false);
            polls += u32::from(busy_poll.should_poll(now));
            assert!(!busy_poll.should_poll(now + duration));
        }
        assert!(polls < 30, "{polls} of 1000");
        let now = start + Duration::from_secs(2000);
        busy_poll.record_work(now, WorkSource::Frames, true);
        for _ in 0..64 {
            busy_poll.record_work(now, WorkSource::Frames, false);
        }
        assert!(busy_poll.should_poll(now));
        busy_poll.record_work(now, WorkSource::Frames, true);
        assert!(busy_poll.should_poll(now));
    }

    /// The answer of a local program comes soon, that of another node does not.
    #[test]
    #[expect(clippy::disallowed_methods, reason = "a start time")]
    fn polling_succeeds_where_work_comes_soon() {
        let mut now = Instant::now();
        let duration = Duration::from_micros(30);
        let mut busy_poll = BusyPoll::new(duration, now);
        let mut polls = [0, 0];
        for _ in 0..1000 {
            for (source, elapsed) in [(WorkSource::Messages, 200), (WorkSource::Frames, 10)] {
                let polled = busy_poll.should_poll(now);
                now += Duration::from_micros(elapsed);
                let by_polling = busy_poll.should_poll(now);
                polls[usize::from(source == WorkSource::Frames)] += u32::from(polled);
                busy_poll.record_work(now, source, by_polling);
            }
        }
        assert!(polls[0] < 30 && polls[1] > 990, "{polls:?}");
    }
}
