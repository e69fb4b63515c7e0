//! Findings and link states. A diagnosis queries every node, so the result is cached and shared
//! between clients.

use std::{collections::BTreeMap, time::Duration};

use axum::body::Bytes;
use serde::Serialize;
use swarm_node::{
    Finding, Id, Node,
    diagnosis::{Diagnosis, LinkState, NodeDiagnosis},
};
use tokio::{sync::Mutex, time::Instant};

use crate::clock;

/// A cache for the most recent diagnosis.
#[derive(Debug, Default)]
pub(super) struct SharedDiagnosis(Mutex<Option<Cached>>);

#[derive(Debug)]
struct Cached {
    json: Bytes,
    expires: Instant,
}

#[derive(Debug, Default, Serialize)]
struct DiagnosisView {
    /// The time of the diagnosis, in Unix milliseconds.
    at: u64,
    /// How long the client should wait before polling again.
    refresh_ms: u128,
    /// Set if the cluster-wide diagnosis failed, in which case `findings` only covers this node.
    error: Option<String>,
    findings: Vec<FindingView>,
    /// The order of the rows and columns of `links`.
    nodes: Vec<Id>,
    /// The link matrix. A row is `None` if that node did not respond.
    links: Vec<Option<Vec<Option<LinkView>>>>,
}

#[derive(Debug, Serialize)]
struct FindingView {
    /// The name of the reporting node.
    node: Option<String>,
    #[serde(flatten)]
    finding: Finding,
}

/// A link's state, round-trip time in microseconds, MTU and bytes sent. Serialised as an array to
/// keep the response small: 100 nodes have 9,900 links.
#[derive(Clone, Debug, Serialize)]
struct LinkView(LinkState, Option<u64>, Option<u16>, Option<u64>);

impl SharedDiagnosis {
    /// Returns the cached diagnosis as JSON, refreshing it if it has expired.
    pub(super) async fn json(&self, node: &Node) -> Bytes {
        // Hold the lock during the refresh, so that concurrent requests share its result.
        let mut last = self.0.lock().await;
        if let Some(cached) = last
            .as_ref()
            .filter(|cached| Instant::now() < cached.expires)
        {
            return cached.json.clone();
        }

        let mut view = DiagnosisView::collect(node).await;
        let interval = refresh_interval(view.nodes.len());
        view.at = clock::now().as_millis();
        view.refresh_ms = interval.as_millis();

        let json = Bytes::from(serde_json::to_vec(&view).unwrap_or_default());
        *last = Some(Cached {
            json: json.clone(),
            expires: Instant::now() + interval,
        });
        json
    }
}

impl DiagnosisView {
    async fn collect(node: &Node) -> Self {
        if node.status().role != Some(swarm_node::Role::Manager) {
            return Self::of_node(node);
        }

        match node.latest_diagnosis().await {
            Ok(diagnosis) => Self::of_swarm(&diagnosis),
            Err(error) => Self {
                error: Some(format!("{error:#}")),
                ..Self::of_node(node)
            },
        }
    }

    fn of_node(node: &Node) -> Self {
        let findings = node.findings().into_iter().map(|finding| FindingView {
            node: Some(node.hostname().to_owned()),
            finding,
        });
        Self {
            findings: findings.collect(),
            ..Self::default()
        }
    }

    fn of_swarm(diagnosis: &Diagnosis) -> Self {
        let findings = diagnosis.findings().map(|(node, finding)| FindingView {
            node: node.map(|node| node.name.clone()),
            finding: finding.clone(),
        });

        let nodes: Vec<Id> = diagnosis.nodes.iter().map(|node| node.id).collect();
        let rows = diagnosis.nodes.iter().map(|node| link_row(node, &nodes));
        Self {
            findings: findings.collect(),
            links: rows.collect(),
            nodes,
            ..Self::default()
        }
    }
}

fn link_row(node: &NodeDiagnosis, peers: &[Id]) -> Option<Vec<Option<LinkView>>> {
    let mut by_peer = BTreeMap::new();
    for link in &node.report.as_ref()?.links {
        let view = LinkView(link.state, link.round_trip_us, link.mtu, link.sent_bytes);
        by_peer.insert(link.peer, view);
    }
    Some(peers.iter().map(|peer| by_peer.remove(peer)).collect())
}

/// Returns how long to cache a diagnosis. Its cost grows with the number of links, so larger swarms
/// refresh less often.
fn refresh_interval(nodes: usize) -> Duration {
    let links = u32::try_from(nodes.saturating_mul(nodes)).unwrap_or(u32::MAX);
    (MIN_INTERVAL + INTERVAL_PER_LINK * links).min(MAX_INTERVAL)
}

const MIN_INTERVAL: Duration = Duration::from_secs(3);
const MAX_INTERVAL: Duration = Duration::from_secs(120);
/// With 100 nodes, the interval is 13 s.
const INTERVAL_PER_LINK: Duration = Duration::from_millis(1);
