//! Findings and link states. A diagnosis queries every node, so the result is cached and shared
//! between clients.

use std::{collections::BTreeMap, time::Duration};

use axum::Json;
use axum::response::{IntoResponse as _, Response};
use serde::Serialize;
use swarm_node::{
    Cause, Id, Node,
    diagnosis::{Diagnosis, LinkState, NodeDiagnosis},
};
use swarm_state::spec::NodeState;
use tokio::{sync::Mutex, time::Instant};

use super::findings::FindingView;
use crate::clock;

/// A cache for the most recent diagnosis.
#[derive(Debug, Default)]
pub(super) struct SharedDiagnosis(Mutex<Option<Cached>>);

#[derive(Debug)]
struct Cached {
    view: DiagnosisView,
    collected: Instant,
}

#[derive(Debug, Serialize)]
struct AgedDiagnosis<'a> {
    /// How long it has been in the cache. An age, unlike a time, does not depend on the browser's clock.
    age_ms: u128,
    /// How long the client should wait before polling again.
    refresh_ms: u128,
    #[serde(flatten)]
    view: &'a DiagnosisView,
}

#[derive(Debug, Default, Serialize)]
struct DiagnosisView {
    /// The time of the diagnosis, in Unix milliseconds.
    at: u64,
    /// Set if the cluster-wide diagnosis failed, in which case `findings` only covers this node.
    error: Option<String>,
    /// What only the nodes can tell. The findings that follow from the cluster state are in the overview, so
    /// that they never lag behind that state.
    findings: Vec<FindingView>,
    /// The order of the rows and columns of `links`. Empty unless the whole swarm was asked.
    nodes: Vec<Id>,
    /// The link matrix. A row is `None` if that node did not respond.
    links: Vec<Option<Vec<Option<LinkView>>>>,
}

/// A link's state, round-trip time in microseconds, MTU, bytes sent, and whether it has lost probes. Serialised
/// as an array to keep the response small: 100 nodes have 9,900 links.
#[derive(Clone, Debug, Serialize)]
struct LinkView(LinkState, Option<u64>, Option<u16>, Option<u64>, bool);

impl SharedDiagnosis {
    /// Responds with the cached diagnosis, refreshing it if it has expired.
    pub(super) async fn response(&self, node: &Node) -> Response {
        // Hold the lock during the refresh, so that concurrent requests share its result.
        let mut last = self.0.lock().await;
        let cached = match last.take() {
            Some(cached) if !cached.remaining().is_zero() => cached,
            _ => Cached::collect(node).await,
        };

        let aged = AgedDiagnosis {
            age_ms: cached.collected.elapsed().as_millis(),
            refresh_ms: cached.remaining().as_millis() + 1,
            view: &cached.view,
        };
        let response = Json(aged).into_response();
        *last = Some(cached);
        response
    }
}

impl Cached {
    async fn collect(node: &Node) -> Self {
        let mut view = DiagnosisView::collect(node).await;
        view.at = clock::now().as_millis();
        Self {
            view,
            collected: Instant::now(),
        }
    }

    fn remaining(&self) -> Duration {
        refresh_interval(self.view.nodes.len()).saturating_sub(self.collected.elapsed())
    }
}

impl DiagnosisView {
    async fn collect(node: &Node) -> Self {
        if node.status().role != Some(swarm_node::Role::Manager) {
            return Self::of_node(node);
        }

        match node.latest_diagnosis().await {
            Ok(diagnosis) => Self::of_swarm(node, &diagnosis),
            Err(error) => Self {
                error: Some(format!("{error:#}")),
                ..Self::of_node(node)
            },
        }
    }

    fn of_node(node: &Node) -> Self {
        let findings = node.findings().into_iter().map(|finding| {
            let mut view = FindingView::new(node, finding);
            view.node = Some(node.hostname().to_owned());
            view.about.extend(node.status().id.map(|id| id.to_string()));
            view
        });
        Self {
            findings: findings.collect(),
            ..Self::default()
        }
    }

    fn of_swarm(local: &Node, diagnosis: &Diagnosis) -> Self {
        let mut findings = Vec::new();
        for (reporter, finding) in diagnosis.findings() {
            if let Some(reporter) = reporter {
                let mut view = FindingView::new(local, finding.clone());
                view.node = Some(reporter.name.clone());
                view.about.push(reporter.id.to_string());
                findings.push(view);
            } else if finding.cause == Cause::SilentNode {
                findings.push(FindingView {
                    node: None,
                    about: silent_nodes(local, diagnosis),
                    finding: finding.clone(),
                });
            }
        }

        let nodes: Vec<Id> = diagnosis.nodes.iter().map(|node| node.id).collect();
        let rows = diagnosis.nodes.iter().map(|node| link_row(node, &nodes));
        Self {
            findings,
            links: rows.collect(),
            nodes,
            ..Self::default()
        }
    }
}

/// Returns the IDs of the nodes that have not responded although they are not marked as down.
fn silent_nodes(local: &Node, diagnosis: &Diagnosis) -> Vec<String> {
    let mut silent: Vec<String> = diagnosis
        .nodes
        .iter()
        .filter(|node| node.report.is_none())
        .map(|node| node.id.to_string())
        .collect();

    let expected = local.raw().read(|state| {
        silent.retain(|id| {
            let node = id.parse().ok().and_then(|id| state.node(id));
            node.is_some_and(|node| node.status.state != NodeState::Down)
        });
        silent
    });
    expected.unwrap_or_default()
}

fn link_row(node: &NodeDiagnosis, peers: &[Id]) -> Option<Vec<Option<LinkView>>> {
    let mut by_peer = BTreeMap::new();
    for link in &node.report.as_ref()?.links {
        let view = LinkView(
            link.state,
            link.round_trip_us,
            link.mtu,
            link.sent_bytes,
            link.has_lost_probes(),
        );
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
