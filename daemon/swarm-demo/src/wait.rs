//! Polling until a condition holds.

use std::time::Duration;

use swarm_client::clock;

use crate::error::DemoError;

/// Calls `check` every 20 ms until it succeeds. Returns its value and the time that passed.
///
/// # Errors
///
/// [`DemoError::StepTimeout`] after `timeout`, with the reason from the last call.
pub async fn wait_until<T>(
    step: &'static str,
    timeout: Duration,
    mut check: impl AsyncFnMut() -> Result<T, String>,
) -> Result<(T, Duration), DemoError> {
    let begin = clock::now();
    loop {
        match check().await {
            Ok(value) => return Ok((value, begin.elapsed())),
            Err(reason) if begin.elapsed() > timeout => {
                return Err(DemoError::StepTimeout {
                    step,
                    seconds: timeout.as_secs(),
                    reason,
                });
            }
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_check_is_repeated_until_success_or_timeout() {
        let mut calls = 0;
        let success = wait_until("x", Duration::from_secs(5), async || {
            calls += 1;
            if calls == 3 {
                Ok(calls)
            } else {
                Err(format!("call {calls}"))
            }
        });
        assert_eq!(success.await.unwrap().0, 3);
        let never = wait_until("x", Duration::ZERO, async || {
            Err::<(), _>("no answer".to_owned())
        })
        .await;
        assert!(never.unwrap_err().to_string().ends_with("no answer"));
    }
}
