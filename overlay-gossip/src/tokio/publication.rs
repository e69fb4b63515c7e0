//! A record on its way from a caller to the driver.

use bytes::Bytes;

use crate::{NetworkId, Phase, PublishError};

pub(super) struct Publication {
    pub(super) network: NetworkId,
    pub(super) table: String,
    pub(super) key: String,
    pub(super) phase: Phase,
    pub(super) value: Bytes,
    pub(super) report: Report,
}

/// Passes the result to the caller exactly once. If it is dropped first, the agent has stopped, and it reports that.
pub(super) struct Report(Option<Callback>);

type Callback = Box<dyn FnOnce(Result<(), PublishError>) + Send>;

impl Report {
    pub(super) fn new(report: impl FnOnce(Result<(), PublishError>) + Send + 'static) -> Self {
        Self(Some(Box::new(report)))
    }

    pub(super) fn send(mut self, result: Result<(), PublishError>) {
        let report = self.0.take().expect("only `send` and `drop` take it");
        report(result);
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        if let Some(report) = self.0.take() {
            report(Err(PublishError::Stopped));
        }
    }
}
