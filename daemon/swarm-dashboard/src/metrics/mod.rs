//! Prometheus metrics for a node, computed on each scrape.
//!
//! Use [`router`] or [`encode`] to serve them from your own HTTP server. To add them to an existing
//! registry, register a [`NodeCollector`]:
//!
//! ```no_run
//! use prometheus_client::registry::Registry;
//! use swarm_dashboard::metrics::NodeCollector;
//!
//! # fn example(node: swarm_node::Node) {
//! let mut registry = Registry::default();
//! registry.register_collector(Box::new(NodeCollector::new(node)));
//! # }
//! ```
//!
//! `docs/handbook/metrics.md` lists the metrics.

mod cluster;
mod network;
mod node;
mod protocols;
mod writer;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, prometheus_text};
use prometheus_client::registry::Registry;
use swarm_io::blocking;
use swarm_node::Node;
use tokio::sync::Mutex;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};

use writer::Writer;

/// A `prometheus-client` collector for a node's metrics.
///
/// Encoding calls `RawNode::stats`, which blocks.
#[derive(Clone, Debug)]
pub struct NodeCollector {
    node: Node,
}

impl NodeCollector {
    /// Creates a collector for `node`.
    #[must_use]
    pub const fn new(node: Node) -> Self {
        Self { node }
    }
}

impl Collector for NodeCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let out = &mut Writer::new(encoder);
        let report = self.node.raw().report();
        node::write(out, &self.node, &report.findings)?;

        let Some(stats) = self.node.raw().stats() else {
            return Ok(());
        };
        network::write(out, &stats)?;
        if let Some(assignment) = self.node.raw().assignment() {
            network::write_links(out, &report.links, &assignment)?;
        }
        if let Some(gossip) = &stats.gossip {
            protocols::write_gossip(out, gossip)?;
        }

        let Some(manager) = &stats.manager else {
            return Ok(());
        };
        protocols::write_manager(out, manager)?;

        // Skip the cluster-wide metrics while there is no leader. Our state may be stale and
        // contradict what other managers report.
        if manager.raft.leader.is_some()
            && let Ok(written) = self.node.raw().read(|state| cluster::write(out, state))
        {
            written?;
        }
        Ok(())
    }
}

/// Encodes a node's metrics in the Prometheus text format.
///
/// This calls `RawNode::stats`, which blocks.
///
/// # Errors
///
/// Fails if a value cannot be represented in the text format.
pub fn encode(node: &Node) -> Result<String, fmt::Error> {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(NodeCollector::new(node.clone())));

    let mut text = String::new();
    prometheus_text::encode(&mut text, &registry)?;
    Ok(text)
}

/// Returns a router that serves `GET /metrics`.
///
/// The metrics are collected at most five times per second, and concurrent scrapes share the result.
///
/// # Panics
///
/// Panics if called outside a tokio runtime.
pub fn router<S: Clone + Send + Sync + 'static>(node: Node) -> Router<S> {
    let mut turns = interval(MIN_SCRAPE_INTERVAL);

    // By default an interval catches up on missed ticks, which would allow a burst of scrapes after an idle period.
    turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let scrapes = Arc::new(Mutex::new(Scrapes {
        turns,
        latest: None,
    }));

    Router::new().route("/metrics", get(move || scrape(node, scrapes)))
}

struct Scrapes {
    turns: Interval,
    /// When the latest encoding began, and its result.
    latest: Option<(Instant, Bytes)>,
}

async fn scrape(node: Node, scrapes: Arc<Mutex<Scrapes>>) -> Response {
    let content_type = (header::CONTENT_TYPE, prometheus_text::CONTENT_TYPE);
    let arrived = Instant::now();
    let mut scrapes = scrapes.lock_owned().await;

    // Clients that wait together share one result, so that a stranger cannot build up a queue.
    if let Some((began, text)) = &scrapes.latest
        && *began > arrived
    {
        return ([content_type], text.clone()).into_response();
    }

    // The endpoint is unauthenticated, so clients must not be able to exhaust the blocking pool.
    // The guard moves into the closure to keep the lock held even if the client disconnects.
    scrapes.turns.tick().await;
    let began = Instant::now();
    let encoded = blocking(move || {
        let text = Bytes::from(encode(&node).ok()?);
        scrapes.latest = Some((began, text.clone()));
        Some(text)
    });

    let Some(text) = encoded.await else {
        return StatusCode::INTERNAL_SERVER_ERROR.into_response();
    };
    ([content_type], text).into_response()
}

const MIN_SCRAPE_INTERVAL: Duration = Duration::from_millis(200);
