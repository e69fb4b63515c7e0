//! The node's session in encrypted networks: a number that must never be used twice.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use overlay_core::seal::Session;
use swarm_state::Timestamp;

use crate::{clock, durable_file};

/// The session number, also saved in the data directory for the next run.
///
/// A new session begins with each run, with each connection to a leader, and when the host's clock
/// jumps. A virtual machine that was restored from a snapshot with its memory notices this by one
/// of the last two: its connections are closed, and its clock is corrected. Until then it repeats
/// numbers that it has already used.
#[derive(Debug)]
pub(super) struct SealSession {
    file: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    session: Option<Session>,
    last_check: ClockReading,
}

/// Both clocks of the host at one moment.
#[derive(Clone, Copy, Debug)]
struct ClockReading {
    time_of_day: Timestamp,
    monotonic: Instant,
}

/// Larger differences between the two clocks of the host are jumps.
const MAX_CLOCK_DRIFT: Duration = Duration::from_secs(1);

impl SealSession {
    /// Begins the session of this run, after those of earlier runs.
    ///
    /// Without a record of earlier runs, the node's clock is not trusted: there is no session
    /// before the leader has sent its time.
    pub(super) fn load(data_dir: &Path) -> Self {
        let file = data_dir.join("session");
        let last = fs::read_to_string(&file)
            .ok()
            .and_then(|text| text.trim().parse().ok())
            .map(Session::new);
        let state = State {
            session: last,
            last_check: ClockReading::now(),
        };
        let loaded = Self {
            file,
            state: Mutex::new(state),
        };
        if last.is_some() {
            loaded.begin(clock::now());
        }
        loaded
    }

    /// `None` until [`begin`](Self::begin) was called: encrypted datagrams cannot be sent yet.
    pub(super) fn current(&self) -> Option<Session> {
        self.state().session
    }

    /// Begins a session that is newer than all earlier ones, also if `time` is not.
    pub(super) fn begin(&self, time: Timestamp) {
        let mut state = self.state();
        let since_1970 = Duration::from_nanos(u64::try_from(time.as_nanos()).unwrap_or(0));
        let next = Session::at(since_1970, u32::from_ne_bytes(clock::random()));
        let next = state.session.map_or(next, |last| next.or_after(last));
        if let Err(error) =
            durable_file::replace(&self.file, next.get().to_string().as_bytes(), 0o600)
        {
            tracing::warn!(
                file = %self.file.display(), %error,
                "cannot save the session number; encrypted networks rely on the clock at the next start"
            );
        }
        state.session = Some(next);
    }

    /// Begins a new session if the time of day has jumped since the last call. Returns whether it
    /// did.
    pub(super) fn check_clock(&self) -> bool {
        let now = ClockReading::now();
        let last = std::mem::replace(&mut self.state().last_check, now);
        let jumped = now.has_jumped_since(last);
        if jumped {
            tracing::info!(
                "the host's clock jumped: beginning a new session in encrypted networks"
            );
            self.begin(now.time_of_day);
        }
        jumped
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ClockReading {
    fn now() -> Self {
        Self {
            time_of_day: clock::now(),
            monotonic: clock::instant(),
        }
    }

    fn has_jumped_since(self, earlier: Self) -> bool {
        let expected = earlier
            .time_of_day
            .plus(self.monotonic.duration_since(earlier.monotonic));
        self.time_of_day
            .since(expected)
            .max(expected.since(self.time_of_day))
            > MAX_CLOCK_DRIFT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_are_newer_than_those_of_earlier_runs_whatever_the_clock_says() {
        let dir = tempfile::tempdir().unwrap();
        let first = SealSession::load(dir.path());
        assert_eq!(first.current(), None, "the node's own clock may be wrong");
        first.begin(Timestamp::from_millis(i64::MAX / 2_000_000));
        let mut last = first.current().unwrap();
        for _ in 0..3 {
            let next_run = SealSession::load(dir.path());
            assert!(next_run.current().unwrap() > last);
            last = next_run.current().unwrap();
            next_run.begin(Timestamp::from_millis(1));
            assert!(next_run.current().unwrap() > last);
            last = next_run.current().unwrap();
        }
    }

    #[test]
    fn jumps_of_the_clock_are_noticed_in_both_directions() {
        let earlier = ClockReading::now();
        for (millis, has_jumped) in [(5_000, false), (5_900, false), (6_100, true), (3_900, true)] {
            let later = ClockReading {
                time_of_day: earlier.time_of_day.plus(Duration::from_millis(millis)),
                monotonic: earlier.monotonic + Duration::from_secs(5),
            };
            assert_eq!(
                later.has_jumped_since(earlier),
                has_jumped,
                "{millis} ms in 5 s"
            );
        }
    }
}
