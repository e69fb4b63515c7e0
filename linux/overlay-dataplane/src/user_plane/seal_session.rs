//! The host's seal session: a number in the nonces of encrypted networks, which must never be used
//! twice.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt,
    path::Path,
    sync::mpsc,
    thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use overlay_core::seal::Session;
use rand::{RngExt, rand_core::UnwrapErr, rngs::SysRng};

use crate::log_context::LogContext;

/// The current session, which is persisted for the next run.
///
/// A new session begins at startup, whenever the caller sets the cluster time, and when the host's
/// clock jumps. The last two protect a virtual machine restored from a memory snapshot, which has
/// to reconnect and correct its clock. Until one of them happens, it reuses nonces.
#[derive(Debug)]
pub(crate) struct SealSession {
    /// The thread that writes the file.
    writer: mpsc::Sender<Save>,
    session: Option<Session>,
    last_check: ClockReading,
}

/// A request to the writer, which drops `_finished` afterwards.
#[derive(Debug)]
struct Save {
    session: Session,
    _finished: mpsc::Sender<()>,
}

/// A simultaneous reading of the wall clock and the monotonic clock.
#[derive(Clone, Copy, Debug)]
struct ClockReading {
    time_of_day: SystemTime,
    monotonic: Instant,
}

impl SealSession {
    /// Begins a session that is newer than the saved one. If none was saved, a session begins only
    /// if the host's clock is trusted.
    pub(crate) fn load(state_dir: &Path, trusts_clock: bool) -> Self {
        let file = state_dir.join("session");
        let text = fs::read_to_string(&file).unwrap_or_default();
        let now = ClockReading::now();

        let (writer, requests) = mpsc::channel();
        let log = LogContext::current();
        thread::spawn(move || {
            let _log = log.enter();
            write_sessions(&file, &requests);
        });

        let mut loaded = Self {
            writer,
            session: text.trim().parse().ok().map(Session::new),
            last_check: now,
        };
        if trusts_clock || loaded.session.is_some() {
            loaded.begin(now.time_of_day, Duration::MAX);
        }
        loaded
    }

    /// `None` until the first session begins: nothing can be encrypted yet.
    pub(crate) const fn current(&self) -> Option<Session> {
        self.session
    }

    /// Begins a session that is newer than all earlier ones, even if `time` is not.
    pub(crate) fn begin(&mut self, time: SystemTime, save_timeout: Duration) {
        let since_1970 = time.duration_since(UNIX_EPOCH).unwrap_or_default();

        // A memory snapshot restores the clock, the last session and any generator in this process.
        let mut next = Session::at(since_1970, UnwrapErr(SysRng).random());
        if let Some(last) = self.session {
            next = next.or_after(last);
        }

        // Persist the number before any packet uses it, but don't let a slow or hung disk stall the
        // data plane. If the write never completes, the next start has to rely on the clock.
        let (_finished, saved) = mpsc::channel();
        let _ = self.writer.send(Save {
            session: next,
            _finished,
        });
        let _ = saved.recv_timeout(save_timeout);
        self.session = Some(next);
    }

    /// Begins the session that follows the current one, without asking a clock that may be wrong.
    pub(crate) fn advance(&mut self) {
        self.begin(UNIX_EPOCH, SAVE_TIMEOUT);
    }

    /// Begins a new session if the time of day has jumped since the last call.
    pub(crate) fn check_clock(&mut self) {
        let now = ClockReading::now();
        let has_jumped = now.has_jumped_since(self.last_check);
        self.last_check = now;

        if has_jumped && self.session.is_some() {
            tracing::info!(
                "the host's clock jumped: beginning a new session in encrypted networks"
            );
            self.begin(now.time_of_day, SAVE_TIMEOUT);
        }
    }
}

/// Runs until the data plane is dropped.
fn write_sessions(file: &Path, requests: &mpsc::Receiver<Save>) {
    for request in requests {
        if let Err(error) = save(file, request.session) {
            tracing::warn!(
                file = %file.display(), %error,
                "cannot save the session number; encrypted networks rely on the clock at the next start"
            );
        }
    }
}

/// Overwrites the file in place, which works on a full disk. The text is within one sector, so
/// a power cut leaves the old or the new number.
fn save(path: &Path, session: Session) -> io::Result<()> {
    let is_new = !path.exists();
    let file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)?;
    // Pad to the width of the largest `u64`, so that the file's length never changes.
    file.write_all_at(format!("{:20}\n", session.get()).as_bytes(), 0)?;
    file.sync_all()?;

    if is_new && let Some(dir) = path.parent() {
        File::open(dir)?.sync_all()?;
    }
    Ok(())
}

impl ClockReading {
    #[expect(clippy::disallowed_methods, reason = "the clocks are compared here")]
    fn now() -> Self {
        Self {
            time_of_day: SystemTime::now(),
            monotonic: Instant::now(),
        }
    }

    fn has_jumped_since(self, earlier: Self) -> bool {
        let expected = earlier.time_of_day + self.monotonic.duration_since(earlier.monotonic);
        let drift = match self.time_of_day.duration_since(expected) {
            Ok(ahead) => ahead,
            Err(behind) => behind.duration(),
        };
        drift > MAX_CLOCK_DRIFT
    }
}

/// How long a running data plane waits for the disk before it uses a new session.
pub(crate) const SAVE_TIMEOUT: Duration = Duration::from_millis(100);
/// If the two clocks diverge by more than this between checks, the wall clock has jumped.
const MAX_CLOCK_DRIFT: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_are_newer_than_those_of_earlier_runs_whatever_the_clock_says() {
        let dir = tempfile::tempdir().unwrap();
        let mut first = SealSession::load(dir.path(), false);
        assert_eq!(first.current(), None, "the host's own clock may be wrong");

        first.begin(
            UNIX_EPOCH + Duration::from_secs(4_000_000_000),
            Duration::MAX,
        );
        let mut last = first.current().unwrap();

        for _ in 0..3 {
            let mut next_run = SealSession::load(dir.path(), false);
            assert!(next_run.current().unwrap() > last);
            last = next_run.current().unwrap();

            next_run.begin(UNIX_EPOCH, Duration::MAX);
            assert!(next_run.current().unwrap() > last);
            last = next_run.current().unwrap();
        }
    }

    #[test]
    fn jumps_of_the_clock_are_noticed_in_both_directions() {
        let earlier = ClockReading::now();
        for (millis, has_jumped) in [(5_000, false), (5_900, false), (6_100, true), (3_900, true)] {
            let later = ClockReading {
                time_of_day: earlier.time_of_day + Duration::from_millis(millis),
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
