//! Lets the managers notice that a node has seen entries which their log no longer has.
//!
//! A manager that is rolled back to a snapshot of its machine uses the same terms and indexes again, so these
//! do not identify an entry. Instead, the log is divided into spans, each named after the timestamp of its
//! first command. The timestamps only have to differ, so a wrong clock does no harm.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::Timestamp;

/// Identifies an entry of the log, even among the histories that a rollback creates.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct HistoryPosition {
    span: Timestamp,
    index: u64,
}

/// The last entry of each recent span, oldest first.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct History(VecDeque<HistoryPosition>);

impl History {
    /// Records a command. Every leader begins with an empty entry, which the state sees as a gap in the
    /// indexes. So a manager that boots from a snapshot always starts a new span.
    pub(crate) fn record(&mut self, index: u64, at: Timestamp) {
        match self.0.back_mut() {
            Some(last) if index.checked_sub(1) == Some(last.index) => last.index = index,
            Some(_) | None => self.begin_span(index, at),
        }
    }

    pub(crate) fn begin_span(&mut self, index: u64, at: Timestamp) {
        if self.0.len() >= MAX_SPANS {
            self.0.pop_front();
        }
        self.0.push_back(HistoryPosition { span: at, index });
    }

    pub(crate) fn end(&self) -> HistoryPosition {
        self.0.back().copied().unwrap_or_default()
    }

    pub(crate) fn contains(&self, seen: HistoryPosition) -> bool {
        // Only the latest spans are kept, so an older position cannot be checked. Accept it, or a node that has
        // been off for very many elections could never come back.
        let is_forgotten =
            self.0.len() >= MAX_SPANS && self.0.iter().all(|last| seen.index < last.index);

        is_forgotten
            || self
                .0
                .iter()
                .any(|last| seen.span == last.span && seen.index <= last.index)
    }
}

const MAX_SPANS: usize = 256;
