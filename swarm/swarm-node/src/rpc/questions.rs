//! Questions that managers ask a node in its session.

use overlay_dataplane::Connections;
use serde::{Deserialize, Serialize};

use crate::diagnosis::{
    NodeReport,
    trace::probe::{Envelope, ProbeResult},
};

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Question {
    Report,
    Trace(Envelope),
    Connections,
}

/// Untrusted, like everything from a worker.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Answer {
    Report(NodeReport),
    Trace(ProbeResult),
    Connections(Vec<Connections>),
}

impl Answer {
    /// Bounds what a node of a swarm with this number of nodes has sent.
    pub(crate) fn sanitize(&mut self, nodes: usize) {
        match self {
            Self::Report(report) => report.sanitize(nodes),
            Self::Connections(list) => list.truncate(Connections::MAX_PER_HOST),
            // A trace makes each text printable when it quotes it, and stores nothing.
            Self::Trace(_) => {}
        }
    }
}
