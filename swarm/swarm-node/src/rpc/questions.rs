//! Questions that managers ask a node in its session.

use overlay_dataplane::Connections;
use serde::{Deserialize, Serialize};
use swarm_diagnosis::{
    NodeReport,
    policies::AppliedPolicies,
    trace::probe::{Probe, ProbeResult},
};

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Question {
    Report,
    /// The same, but without speeding up the node's checks.
    LatestReport,
    Trace(Box<Probe>),
    Connections,
    Policies,
}

/// Untrusted, like everything from a worker.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Answer {
    Report(NodeReport),
    Trace(ProbeResult),
    Connections(Vec<Connections>),
    Policies(AppliedPolicies),
}

impl Answer {
    /// Limits the size of an answer to what is plausible in a swarm of `nodes` nodes.
    #[cfg(feature = "manager")]
    pub(crate) fn sanitize(&mut self, nodes: usize) {
        match self {
            Self::Report(report) => report.sanitize(nodes),
            Self::Connections(list) => list.truncate(Connections::MAX_PER_HOST),
            Self::Policies(policies) => policies.sanitize(),
            // Trace results are not stored, and their strings are cleaned where they are quoted.
            Self::Trace(_) => {}
        }
    }
}
