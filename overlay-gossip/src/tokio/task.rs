//! Ownership of the driver's task.

use ::tokio::sync::{Mutex, OnceCell};
use ::tokio::task::{JoinError, JoinSet};

/// Why an [`Agent`](super::Agent) stopped without being shut down.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum AgentError {
    /// The task panicked, which is a bug in this crate.
    #[error("the gossip task panicked: {message}")]
    Panicked {
        /// The message of the panic.
        message: String,
    },
    /// The tokio runtime in which the agent was started has shut down.
    #[error("the runtime of the gossip task has shut down")]
    RuntimeShutDown,
}

/// A task whose result any number of callers can await. Dropping this aborts the task.
#[derive(Debug)]
pub(super) struct DriverTask {
    task: Mutex<JoinSet<()>>,
    result: OnceCell<Result<(), AgentError>>,
}

impl DriverTask {
    pub(super) fn spawn(driver: impl Future<Output = ()> + Send + 'static) -> Self {
        #[cfg(feature = "tracing")]
        let driver = tracing::Instrument::in_current_span(driver);

        let mut task = JoinSet::new();
        task.spawn(driver);
        Self {
            task: Mutex::new(task),
            result: OnceCell::new(),
        }
    }

    pub(super) async fn join(&self) -> Result<(), AgentError> {
        let result = self.result.get_or_init(|| async {
            let joined = self.task.lock().await.join_next().await;
            joined.unwrap_or(Ok(())).map_err(to_agent_error)
        });
        result.await.clone()
    }
}

fn to_agent_error(error: JoinError) -> AgentError {
    let Ok(payload) = error.try_into_panic() else {
        return AgentError::RuntimeShutDown;
    };

    let message = match payload.downcast_ref::<&str>() {
        Some(message) => (*message).to_owned(),
        None => payload
            .downcast_ref::<String>()
            .cloned()
            .unwrap_or_default(),
    };
    AgentError::Panicked { message }
}
