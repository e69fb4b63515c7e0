//! Timeouts for work that depends on a transfer of unknown size.

use std::time::Duration;

use tokio::{
    sync::watch,
    time::{Instant, error::Elapsed, timeout_at},
};

/// When a transfer last moved. Clones share that time.
#[derive(Clone, Debug)]
pub struct Progress(watch::Sender<Instant>);

impl Progress {
    /// Records that more of the transfer has arrived.
    pub fn note(&self) {
        self.0.send_replace(Instant::now());
    }

    /// The time since the last progress, or since this was created.
    pub fn silence(&self) -> Duration {
        self.0.borrow().elapsed()
    }

    /// Like [`tokio::time::timeout`], except that any progress starts the timeout again.
    ///
    /// # Errors
    /// `work` has been waiting for `limit` without any progress.
    pub async fn timeout<F: Future>(&self, limit: Duration, work: F) -> Result<F::Output, Elapsed> {
        let mut work = std::pin::pin!(work);
        let mut since = Instant::now();
        while let Some(deadline) = since.checked_add(limit) {
            let result = timeout_at(deadline, &mut work).await;
            if result.is_ok() || self.silence() >= limit {
                return result;
            }
            since = *self.0.borrow();
        }
        Ok(work.await)
    }
}

impl Default for Progress {
    fn default() -> Self {
        Self(watch::Sender::new(Instant::now()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_silence_ends_a_transfer() {
        let progress = Progress::default();
        for (pauses, is_complete) in [([9, 9, 9], true), ([9, 11, 1], false), ([11, 1, 1], false)] {
            let transfer = async {
                for pause in pauses {
                    sleep(Duration::from_secs(pause)).await;
                    progress.note();
                }
            };
            let result = progress.timeout(Duration::from_secs(10), transfer).await;
            assert_eq!(result.is_ok(), is_complete, "{pauses:?}");
        }
    }
}
