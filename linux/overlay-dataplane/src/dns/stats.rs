//! Counts DNS queries by their outcome.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
};

use overlay_lb::swarm::dns::ResponseCode;

/// Query counts, summed over all servers of a data plane.
#[derive(Debug, Default)]
pub(crate) struct QueryCounters([AtomicU64; Outcome::NAMES.len()]);

/// The result of a query.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Outcome {
    /// The name exists in the cluster.
    Answered,
    /// The name does not exist, in the cluster or upstream.
    NotFound,
    /// An upstream server resolved the name.
    Forwarded,
    /// No upstream server returned a usable response.
    UpstreamFailed,
    /// The name is outside the cluster, and the workload has no upstream server.
    NoUpstream,
    /// Too many queries are already waiting for upstream servers.
    Overloaded,
    /// The packet is not a query that the server understands.
    Malformed,
}

impl QueryCounters {
    /// The number of queries by the name of their outcome.
    pub(crate) fn read(&self) -> BTreeMap<&'static str, u64> {
        Outcome::NAMES
            .map(|(outcome, name)| (name, self.total(outcome)))
            .into()
    }

    fn total(&self, outcome: Outcome) -> u64 {
        let counter = self.0.get(outcome as usize);
        counter.map_or(0, |counter| counter.load(Ordering::Relaxed))
    }

    pub(super) fn count(&self, outcome: Outcome) {
        if let Some(counter) = self.0.get(outcome as usize) {
            counter.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Outcome {
    const NAMES: [(Self, &str); 7] = [
        (Self::Answered, "answered"),
        (Self::NotFound, "not_found"),
        (Self::Forwarded, "forwarded"),
        (Self::UpstreamFailed, "upstream_failed"),
        (Self::NoUpstream, "no_upstream"),
        (Self::Overloaded, "overloaded"),
        (Self::Malformed, "malformed"),
    ];

    /// The outcome of a forwarded query. `code` is `None` if no server has answered.
    pub(super) const fn of_upstream(code: Option<ResponseCode>) -> Self {
        match code {
            Some(ResponseCode::NoError) => Self::Forwarded,
            Some(ResponseCode::NxDomain) => Self::NotFound,
            _ => Self::UpstreamFailed,
        }
    }
}
